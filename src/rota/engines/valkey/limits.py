"""Concurrency limits and rate limits."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rota.engines.valkey.records import decode_text
from rota.model import rates
from rota.model.rows import LimitRow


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
