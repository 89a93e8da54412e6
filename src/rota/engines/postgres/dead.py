"""Sweeping and redriving (Q12, D3)."""

from __future__ import annotations

from collections.abc import Sequence

from rota.core.models import Position, RedriveRow
from rota.core.rules import CLEANUP_LIMIT
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.arrays import numbers

BURY_EXPIRED = Statement("SELECT {schema}.bury_expired(%s, %s, %s)")
FORGET_ENDED = Statement("SELECT {schema}.forget_ended(%s, %s, %s)")
FORGET_KEYS = Statement("SELECT o_until, o_key FROM {schema}.forget_keys(%s, %s, %s, %s, %s)")
_COLUMNS = ", ".join(f'"{name}"' for name in RedriveRow._fields)
REDRIVE = Statement(f"SELECT {_COLUMNS} FROM {{schema}}.redrive(%s, %s, %s, %s, %s)")
PLAN = Statement(
    """UPDATE {schema}.ended_jobs SET run_at = %s
    WHERE queue_hash = hashtext(%s) AND id = %s AND queue = %s AND state = 'dead'""",
    returns_rows=False,
)
FORESEE = Statement(f"SELECT {_COLUMNS} FROM {{schema}}.foresee(%s, %s, %s)")


def sweep(now: int | None, queue: str) -> Steps[int]:
    """Clean in rounds. Each is a transaction of its own, so that other writers do not wait long (C8)."""
    buried = 0
    count = CLEANUP_LIMIT
    while count == CLEANUP_LIMIT:
        ((count,),) = yield BURY_EXPIRED, (now, queue, CLEANUP_LIMIT)
        buried += count
    count = CLEANUP_LIMIT
    while count == CLEANUP_LIMIT:
        ((count,),) = yield FORGET_ENDED, (now, queue, CLEANUP_LIMIT)
    until: int | None = -1
    key = ""
    while until is not None:
        ((until, key),) = yield FORGET_KEYS, (now, queue, until, key, CLEANUP_LIMIT)
    return buried


def redrive(
    now: int | None, queue: str, ids: Sequence[int], position: Position, times: Sequence[int] = ()
) -> Steps[list[RedriveRow]]:
    rows = yield REDRIVE, (now, queue, numbers(ids), position == "tail", numbers(times))
    return [RedriveRow._make(row) for row in rows]


def plan(now: int | None, queue: str, job_id: int, run_at: int) -> Steps[None]:
    """Note when a dead job is to become ready."""
    yield PLAN, (run_at, queue, job_id, queue)


def foresee(now: int | None, queue: str, ids: Sequence[int]) -> Steps[list[RedriveRow]]:
    rows = yield FORESEE, (now, queue, numbers(ids))
    return [RedriveRow._make(row) for row in rows]
