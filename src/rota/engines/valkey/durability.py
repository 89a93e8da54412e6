"""Checks whether a server keeps the jobs that it has confirmed."""

from __future__ import annotations

import logging
from typing import Any

from rota.engines.base.statements import Statement, Steps
from rota.errors import EngineUnavailable

_log = logging.getLogger("rota.valkey")
_warned: set[str] = set()

INFO = Statement("INFO")
_OLDEST = 7
SNAPSHOTS = "snapshots only"

ADVICE = "run these commands in valkey-cli or redis-cli: CONFIG SET appendonly yes, {}CONFIG REWRITE"


def read_info() -> Steps[dict[str, str]]:
    """Return what the server says of itself."""
    text: bytes = yield INFO, ()
    lines = [line.partition(":") for line in text.decode(errors="replace").splitlines()]
    return {name: value for name, colon, value in lines if colon}


def check(url: str, wanted: str | None, *, is_cluster: bool) -> Steps[None]:
    """Raise ``EngineUnavailable`` for a server that may lose jobs, and warn once of one that is not durable.

    ``wanted`` is ``"full"`` if nothing confirmed may be lost, ``"snapshot"`` if that is accepted, or ``None``.
    """
    info = yield from read_info()
    if is_cluster and info.get("role") == "slave":
        # It names its primary, and is not asked for more.
        return
    refusal = find_refusal(info)
    if refusal is not None:
        raise EngineUnavailable(f"{url}: {refusal}", lasting=True)
    policy = yield from read_policy(info)
    if wanted == "full" and policy != "always":
        advice = ADVICE.format("CONFIG SET appendfsync always, ")
        raise EngineUnavailable(
            f"{url}: durability=full needs an append-only file that is synced always, but the server has {policy}: "
            f"{advice}",
            lasting=True,
        )
    if policy == SNAPSHOTS and wanted is None and url not in _warned:
        _warned.add(url)
        _log.warning(
            f"{url} writes only snapshots, so it loses the newest jobs when it is killed: {ADVICE.format('')}; or "
            "accept that with ?durability=snapshot"
        )


def find_refusal(info: dict[str, str]) -> str | None:
    """Return why Rota cannot use this server, or ``None``."""
    version = info.get("valkey_version") or info.get("redis_version", "0")
    eviction = info.get("maxmemory_policy", "noeviction")
    if int(version.partition(".")[0]) < _OLDEST:
        return f"version {version} is too old, Rota needs Valkey 7.2 or Redis 7.0, or newer"
    if info.get("role") == "slave":
        return "the server is a replica, and only its primary accepts jobs"
    # The ``volatile`` policies delete only keys that expire, and those of Rota never do.
    if eviction.startswith("allkeys"):
        return (
            f"the server may delete jobs when its memory is full (maxmemory-policy {eviction}): use another server "
            "than the one of your cache, or run CONFIG SET maxmemory-policy noeviction, CONFIG REWRITE"
        )
    return None


def read_policy(info: dict[str, str]) -> Steps[str]:
    """Return how often the server syncs its append-only file."""
    if info.get("aof_enabled") != "1":
        return SNAPSHOTS
    try:
        found: Any = yield Statement("CONFIG"), ("GET", "appendfsync")
    except EngineUnavailable:
        # Managed services refuse it.
        return "an unknown policy"
    return found[1].decode() if found else "an unknown policy"
