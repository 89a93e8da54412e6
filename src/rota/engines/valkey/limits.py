"""Concurrency limits and rate limits."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rota.engines.base.statements import Steps
from rota.engines.valkey import partitions
from rota.engines.valkey.keyspace import Keyspace
from rota.engines.valkey.records import decode_text
from rota.engines.valkey.replies import check_reply
from rota.model import rates
from rota.model.rows import LimitRow, Override


def encode_rate(text: str | None) -> dict[str, Any] | None:
    """Return a rate for lua/limits.lua."""
    if text is None:
        return None
    rate = rates.load(text)
    return {"interval": rate.interval, "unit": rate.unit, "burst": rate.burst, "text": text}


def decode_limit(reply: Sequence[Any]) -> LimitRow:
    """Decode one result of `limits.describe_all`."""
    name, max_running, rate, running, next_start_at = reply
    return LimitRow(decode_text(name), max_running, decode_text(rate), running, next_start_at)


def decode_override(reply: Sequence[Any]) -> Override:
    """Decode the result of `limits.describe_override`."""
    group, max_running, rate = reply
    return Override(group.decode(), max_running, decode_text(rate))


def configure_group(
    keyspace: Keyspace, queue: str, prefixes: list[str], group: str, changes: dict[str, Any]
) -> Steps[None]:
    """Change a group's override, which is stored in the group's partition. `None` restores the queue's limit."""
    encoded = {name: (encode_rate(value) if name == "rate" else value) or False for name, value in changes.items()}
    reply = yield keyspace.call("configure_group", partitions.for_name(prefixes, group), group=group, changes=encoded)
    check_reply(queue, reply)


def list_overrides(keyspace: Keyspace, prefixes: list[str], group: str | None = None) -> Steps[list[Override]]:
    """Return the queue's overrides sorted by group, or only that of one group."""
    found: dict[str, Override] = {}  # A scan may return a field twice.
    for prefix in prefixes if group is None else [partitions.for_name(prefixes, group)]:
        cursor = None
        while cursor != b"0":
            call = keyspace.call("list_overrides", prefix, cursor=(cursor or b"0").decode(), group=group)
            ((cursor, page),) = yield from keyspace.read_many([call])
            found |= {override.group: override for override in map(decode_override, page)}
    return [found[name] for name in sorted(found) if found[name] != Override(name)]
