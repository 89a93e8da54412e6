"""What a server says of itself."""

from __future__ import annotations

from typing import Any

from rota.core.units import MICROSECONDS
from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey import durability

TIME = Statement("TIME")


def read_clock(now: int | None) -> Steps[int]:
    """Return the time that counts: that of an injected clock, or else the server's."""
    if now is not None:
        return now
    seconds, microseconds = yield TIME, ()
    return int(seconds) * MICROSECONDS + int(microseconds)


def gather() -> Steps[dict[str, Any]]:
    """Return what ``rota doctor`` shows."""
    info = yield from durability.read_info()
    return {
        "engine": "valkey",
        "product": "valkey" if "valkey_version" in info else "redis",
        "server_version": info.get("valkey_version") or info.get("redis_version"),
        "append_only_file": (yield from durability.read_policy(info)),
        "connected_replicas": int(info.get("connected_slaves", 0)),
        "memory_bytes": int(info.get("used_memory", 0)),
        "memory_limit_bytes": int(info.get("maxmemory", 0)) or None,
        "memory_policy": info.get("maxmemory_policy"),
    }
