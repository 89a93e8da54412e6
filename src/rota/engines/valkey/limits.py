"""Limits and rates (section R)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rota.core import rates
from rota.core.models import LimitRow, QueueOptions
from rota.engines.base.statements import Statement, Steps

DEFINE = Statement("define_limit")
LIST = Statement("list_limits")
STORE = "rota:{store}:"
"""The prefix of keys that belong to no queue."""


def define(now: int | None, name: str, max_running: int | None, rate: str | None) -> Steps[None]:
    yield DEFINE, (STORE, now, name, max_running or 0, *gap_and_burst(rate), rate)


def gap_and_burst(rate: str | None) -> tuple[int, int]:
    """Return a rate as the functions take it. Without one, both numbers are 0."""
    parsed = None if rate is None else rates.parse(rate)
    return (0, 0) if parsed is None else (parsed.gap, parsed.burst)


def list_shared(now: int | None) -> Steps[list[LimitRow]]:
    return sorted(read((yield LIST, (STORE, now)), QueueOptions()), key=lambda limit: limit.name or "")


def read(rows: Sequence[Any], options: QueueOptions) -> list[LimitRow]:
    """Return limits. The rate of the queue's own limit stands in its options."""
    found = []
    for name, max_running, rate, running, starts_at in rows:
        text = rate.decode() if name else options.rate
        found.append(
            LimitRow(
                name.decode() or None, max_running or None, text or None, running, starts_at if starts_at else None
            )
        )
    return found
