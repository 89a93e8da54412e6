"""Sweeping and redriving (Q12, D3)."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest
from typing import Any

from rota.core.models import Position, RedriveRow
from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey.jobs import to_id

SWEEP = Statement("sweep")
REDRIVE = Statement("redrive")
PLAN = Statement("plan")
FORESEE = Statement("foresee")


def sweep(now: int | None, prefix: str) -> Steps[int]:
    """Clean in rounds, so that other calls do not wait long (C8)."""
    buried, more = 0, 1
    while more:
        count, more = yield SWEEP, (prefix, now)
        buried += count
    return buried


def redrive(
    now: int | None, prefix: str, ids: Sequence[int], position: Position, times: Sequence[int]
) -> Steps[list[RedriveRow]]:
    pairs = [value for job_id, run_at in zip_longest(ids, times) for value in (to_id(job_id), run_at)]
    rows = yield REDRIVE, (prefix, now, int(position == "tail"), *pairs)
    return [_read(row) for row in rows]


def plan(now: int | None, prefix: str, job_id: int, run_at: int) -> Steps[None]:
    """Note when a dead job is to become ready."""
    yield PLAN, (prefix, now, to_id(job_id), run_at)


def foresee(now: int | None, prefix: str, ids: Sequence[int]) -> Steps[list[RedriveRow]]:
    rows = yield FORESEE, (prefix, now, *map(to_id, ids))
    return [_read(row) for row in rows]


def _read(row: list[Any]) -> RedriveRow:
    job_id, old_id, group, is_paused, key, is_taken = row
    return RedriveRow(job_id, old_id, group.decode() or None, bool(is_paused), key.decode() or None, bool(is_taken))
