"""Concurrency limits and rate limits."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rota.engines.base.statements import Steps
from rota.engines.valkey.keyspace import Keyspace
from rota.engines.valkey.records import decode_text
from rota.model import rates
from rota.model.rows import LimitRow


def define(keyspace: Keyspace, name: str, max_running: int | None, rate: str | None) -> Steps[None]:
    """Create or replace a shared limit."""
    yield keyspace.call("define_limit", name=name, max_running=max_running, rate=encode_rate(rate))


def list_shared(keyspace: Keyspace) -> Steps[list[LimitRow]]:
    """Return the shared limits, sorted by name."""
    return sorted(map(decode_limit, (yield keyspace.call("list_limits"))))


def encode_rate(text: str | None) -> dict[str, Any] | None:
    """Return a rate for lua/limits.lua."""
    if text is None:
        return None
    rate = rates.parse(text)
    return {"interval": rate.interval, "unit": rate.unit, "burst": rate.burst, "text": text}


def decode_limit(reply: Sequence[Any]) -> LimitRow:
    """Decode one result of `limits.describe_all`."""
    name, max_running, rate, running, next_start_at = reply
    return LimitRow(decode_text(name), max_running, decode_text(rate), running, next_start_at)
