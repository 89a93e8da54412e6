"""Puts together what the partitions of a queue answer."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from math import inf
from typing import Any, TypeVar

from rota.core import rules
from rota.core.models import ErrorGroupRow, JobRow, NextDue

T = TypeVar("T")


def lowest(found: Sequence[list[T]], limit: int, key: Callable[[T], Any]) -> list[T]:
    """Return the first rows of several sorted lists."""
    return found[0] if len(found) == 1 else sorted(chain(*found), key=key)[:limit]


def first_in_line(found: Sequence[list[JobRow]], limit: int) -> list[JobRow]:
    """Return the jobs that stand at the front. A partition keeps its own order."""
    return found[0] if len(found) == 1 else sorted(chain(*found), key=lambda row: (-row.priority, row.run_at))[:limit]


def outlooks(found: Sequence[NextDue]) -> NextDue:
    """Return when one of the partitions may have a job. The clocks of their servers may differ."""
    first = min(found, key=lambda one: inf if one.due_at is None else one.due_at - one.now)
    return NextDue(first.now, first.due_at, any(one.ends_count for one in found))


def causes(found: Sequence[list[ErrorGroupRow]], limit: int) -> list[ErrorGroupRow]:
    """Add up the dead jobs of each cause."""
    if len(found) == 1:
        return found[0]
    rows: dict[str, ErrorGroupRow] = {}
    for row in chain(*found):
        known = rows.get(row.cause)
        rows[row.cause] = row if known is None else _add(known, row)
    return sorted(rows.values(), key=lambda row: (-row.jobs, row.cause))[:limit]


def _add(one: ErrorGroupRow, other: ErrorGroupRow) -> ErrorGroupRow:
    last = max(one, other, key=lambda row: (row.last_at, row.example))
    jobs = one.jobs + other.jobs
    return last._replace(
        jobs=min(jobs, rules.COUNT_LIMIT),
        capped=one.capped or other.capped or jobs > rules.COUNT_LIMIT,
        first_at=min(one.first_at, other.first_at),
        minutes=[sum(pair) for pair in zip(one.minutes, other.minutes, strict=True)],
    )
