"""Counts and error groups, capped so that their cost does not grow with the backlog."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from typing import get_args

from rota.model.metrics import interval_start
from rota.model.rows import ErrorGroupRow, JobRow, OverviewRow, RowFilter, State, StatsRow, convert
from rota.model.rules.constants import COUNT_LIMIT, FAILED, HISTORY_MINUTES, MINUTE_COUNT_LIMIT, WORKER_LOST
from rota.model.rules.lifecycle import last_failure_time
from rota.utils.tracebacks import error_cause
from rota.utils.units import MINUTE


def cap_counts(counts: Iterable[int]) -> tuple[tuple[int, int, int, int], tuple[State, ...]]:
    """Cap the pending, processing, done and dead counts at `COUNT_LIMIT`, and list the states that exceeded it."""
    by_state = dict(zip(get_args(State), counts, strict=True))
    capped = tuple(state for state, count in by_state.items() if count > COUNT_LIMIT)
    pending, processing, done, dead = (min(count, COUNT_LIMIT) for count in by_state.values())
    return (pending, processing, done, dead), capped


def summarize(name: str, stats: StatsRow) -> OverviewRow:
    """Derive a queue's overview, for engines whose full statistics are cheap."""
    running, has_dead, paused_groups = stats.processing, stats.dead > 0, stats.paused_groups > 0
    return convert(stats, OverviewRow, name=name, running=running, has_dead=has_dead, has_paused_groups=paused_groups)


def first_minute(now: int, minutes: int) -> int:
    """Return the start of a window of whole minutes that ends with the current one."""
    return interval_start(now, "minute") - (minutes - 1) * MINUTE


def count_minutes(times: Iterable[int], now: int, *, capped: bool) -> list[int]:
    """Count events per minute over the last `HISTORY_MINUTES`. With `capped`, stop at `MINUTE_COUNT_LIMIT` for each."""
    counts = [0] * HISTORY_MINUTES
    start = first_minute(now, HISTORY_MINUTES)
    for time in times:
        index = (time - start) // MINUTE
        if 0 <= index < HISTORY_MINUTES:
            counts[index] += 1
    return [min(count, MINUTE_COUNT_LIMIT) for count in counts] if capped else counts


def group_retrying(jobs: Iterable[JobRow], where: RowFilter, now: int, *, capped: bool) -> list[ErrorGroupRow]:
    """Group retrying jobs by the cause of their latest failure, as engines do for dead letters."""
    cause_of = cache(error_cause)
    by_cause: dict[str, list[tuple[int, int, str]]] = {}
    for job in jobs:
        failed_at, error = latest_failure(job)
        if matches_failure(where, failed_at, error, cause_of(error)):
            by_cause.setdefault(cause_of(error), []).append((failed_at, job.id, error))

    groups = []
    for cause, failures in by_cause.items():
        times = [time for time, _, _ in failures]
        last_at, example, last_error = max(failures)
        minutes = count_minutes(times, now, capped=False)
        groups.append(ErrorGroupRow(cause, len(failures), capped, min(times), last_at, example, last_error, minutes))
    return sorted(groups, key=lambda group: (-group.jobs, group.cause))


def latest_failure(job: JobRow) -> tuple[int, str]:
    """Return the time and the error of a retrying job's latest failure."""
    failed_at = last_failure_time(job)
    if failed_at is None:  # An expired lease consumes an attempt without recording a failure.
        return job.claimed_at or job.run_at, WORKER_LOST
    return failed_at, job.last_error or FAILED


def matches_failure(where: RowFilter, failed_at: int, error: str, cause: str) -> bool:
    """Apply a filter for dead letters to the latest failure of a retrying job."""
    return (
        where.reason is None  # Only dead letters have a reason.
        and where.cause in (None, cause)
        and (where.error is None or where.error in error or where.error in cause)
        and (where.since is None or failed_at >= where.since)
        and (where.until is None or failed_at < where.until)
    )
