"""The queueing rules that all engines share, as pure functions. Times are microseconds.

Some rules are repeated in SQL and Lua. The conformance suite keeps the copies in agreement.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from functools import cache
from typing import Any, get_args

from rota.core import rates
from rota.core.metrics import interval_start
from rota.core.models import (
    ErrorGroupRow,
    JobFilter,
    JobOptions,
    JobRow,
    LimitRow,
    NextDue,
    Pause,
    QueueOptions,
    Reason,
    Settlement,
    State,
)
from rota.core.rates import Rate
from rota.core.tracebacks import clean_error, error_cause
from rota.core.units import DAY, HOUR, MAX_TIME, MICROSECONDS, MINUTE

FAILED: Reason = "failed"
EXPIRED: Reason = "expired"
MAX_ATTEMPTS: Reason = "max attempts exceeded"

DEAD_JOB_PAUSE_REASON = "job {} died: {}"
"""The reason of a pause caused by `on_dead="pause"`."""
DEAD_JOB_PAUSE_PATTERN = re.compile(DEAD_JOB_PAUSE_REASON.format(r"(\d+)", ""))
REQUESTED_PAUSE_REASON = "job {} requested a pause"
"""The reason of a pause requested by a retry or release."""
NO_SUCH_JOB = "the queue has no such job: it has finished, or it was never enqueued"
WAITING_CHECKPOINT = "waiting"
BATCH_HEADER = "rota-batch"

DEFAULT_JOB_OPTIONS = JobOptions(
    visibility=300 * MICROSECONDS, max_attempts=3, backoff=5 * MICROSECONDS, keep_done=0, keep_dead=None
)
OUTBOX_JOB_OPTIONS = DEFAULT_JOB_OPTIONS._replace(visibility=60 * MICROSECONDS, max_attempts=5)
TRANSPORT_JOB_OPTIONS = DEFAULT_JOB_OPTIONS._replace(visibility=30 * MICROSECONDS, max_attempts=None)

MAX_BACKOFF = HOUR
MAX_FAILURES = 5
MAX_PARTITIONS = 16
MAX_AUDIT_ENTRIES = 10_000
MAX_LATENESS = 100_000  # How late a rate-limited claim can be without delaying the next.

# Bounds that keep an operation's cost independent of the backlog.
CHUNK_SIZE = 1_000  # Jobs per transaction in bulk operations.
COUNT_LIMIT = 10_000  # Jobs counted per state or error group.
GROUP_COUNT_LIMIT = 1_000  # Jobs counted per group.
CAUSE_LIMIT = 1_000  # Error groups examined.
SEARCH_LIMIT = 20_000  # Jobs examined per page when no index covers the filter.
HISTORY_MINUTES = 60  # Length of an error group's history.
MINUTE_COUNT_LIMIT = COUNT_LIMIT // HISTORY_MINUTES

BATCH_RETENTION = 7 * DAY
BATCH_CHECK_INTERVAL = MICROSECONDS // 2  # For engines where concurrent settlements can leave a batch undecided.
BATCH_CLEANUP_INTERVAL = HOUR
LOST_AFTER = 30 * MICROSECONDS  # Silence after which a worker is shown as lost.
REPORT_RETENTION = 2 * HOUR


# Job lifecycle


def ready_time(now: int, delay: int | None, run_at: int | None) -> int:
    """Return when a new job becomes ready. `delay` takes precedence over `run_at`."""
    if delay is not None:
        return now + delay
    return now if run_at is None else run_at


def is_expired(expires_at: int | None, now: int) -> bool:
    """Return whether a job has expired, which happens exactly at `expires_at`."""
    return expires_at is not None and expires_at <= now


def is_live(job: JobRow, now: int) -> bool:
    """Return whether a job is pending or processing and has not expired."""
    return job.state in ("pending", "processing") and not is_expired(job.expires_at, now)


def is_lease_expired(claim_expires_at: int, now: int) -> bool:
    """Return whether a lease has expired. It is still valid exactly at its deadline."""
    return claim_expires_at < now


def is_exhausted(attempts: int, max_attempts: int | None) -> bool:
    """Return whether a job has no attempts left."""
    return max_attempts is not None and attempts >= max_attempts


def is_worker_lost(job: JobRow) -> bool:
    """Return whether a job died because its last lease expired, rather than because a worker reported a failure."""
    return job.reason == MAX_ATTEMPTS and _last_failure_time(job) != job.finished_at


def backoff(base: int, attempts: int, random: float) -> int:
    """Compute the delay before the next retry, using exponential backoff with equal jitter.

    See Marc Brooker, "Exponential Backoff And Jitter" (AWS Architecture Blog, 2015).

    Args:
        base: Maximum delay after the first attempt, in microseconds.
        attempts: Number of attempts made so far, starting at 1.
        random: A uniform sample from `[0, 1)`.

    Returns:
        The delay in microseconds, at most `MAX_BACKOFF`.
    """
    # Cap the exponent: 32 doublings take even one microsecond past the maximum.
    ceiling = min(base << min(max(attempts - 1, 0), 32), MAX_BACKOFF)
    return ceiling - round(ceiling * (1.0 - random) / 2)


def redrive_times(start: int, rate: Rate | None, offset: int, count: int) -> list[int]:
    """Return the ready times for a slice of a rate-limited redrive, or an empty list if there is no rate."""
    if rate is None:
        return []
    period = round(rate.per * MICROSECONDS)
    return [min(start + index * period // rate.count, MAX_TIME) for index in range(offset, offset + count)]


def requested_pause(settlement: Settlement, now: int) -> tuple[str | None, int] | None:
    """Return `(group, until)` for the pause that a settlement requests, if any. No group means the whole queue."""
    group, until = settlement.claim.group, now + (settlement.delay or 0)
    if settlement.pause is None or until <= now:
        return None
    if settlement.pause == "queue":
        return None, until
    return None if group is None else (group, until)


def find_culprit(pause: Pause | None) -> int | None:
    """Return the ID of the job whose death caused a pause, if there is one."""
    match = DEAD_JOB_PAUSE_PATTERN.match(pause.reason or "") if pause else None
    return int(match[1]) if match else None


def add_failure(
    failures: str | None, *, attempt: int, now: int, worker_id: str, claimed_at: int, error: str | None
) -> str:
    """Append to a job's JSON list of failures, keeping the latest `MAX_FAILURES`."""
    failure = {
        "attempt": attempt,
        "at": now,
        "worker_id": worker_id,
        "duration": now - claimed_at,
        "error": error or FAILED,
    }
    return json.dumps([*json.loads(failures or "[]"), failure][-MAX_FAILURES:], ensure_ascii=False)


def _last_failure_time(job: JobRow) -> int | None:
    failures = json.loads(job.failures or "[]")
    return int(failures[-1]["at"]) if failures else None


def encode_progress(done: float, text: str) -> str:
    """Validate a progress report and encode it as the JSON list `[done, text]`."""
    if isinstance(done, bool) or not isinstance(done, int | float) or not isinstance(text, str):
        raise TypeError(f"progress takes a number from 0 to 1 and a str, got {done!r} and {text!r:.80}")
    if not 0 <= done <= 1:
        raise ValueError(f"progress must be from 0 to 1, got {done!r}")
    return json.dumps([float(done), clean_error(text) or ""], ensure_ascii=False)


# Queue options. The dicts contain only the options that were set explicitly.

_PARTITION_ALTERNATIVES = {
    "max_running": "max_running_per_group, or one partition",
    "rate": "rate_per_group, or one partition",
    "limits": "max_running_per_group or rate_per_group, or one partition",
    "transport": "one partition",
}


def resolve_options(stored: dict[str, Any]) -> QueueOptions:
    """Fill in default and implied options. Raise `ValueError` for an incompatible combination."""
    options = QueueOptions(**stored)
    if options.partitions > 1:
        for name, alternative in _PARTITION_ALTERNATIVES.items():
            if getattr(options, name):
                raise ValueError(
                    f"{name} applies to the whole queue, but partitions={options.partitions} splits it: "
                    f"use {alternative}"
                )
    if options.transport:
        if stored.get("ordered") is False:
            raise ValueError("a transport is always ordered, got ordered=False: use a queue with another name")
        if options.rate_per_group is not None:
            raise ValueError("a transport takes no rate_per_group: use store.queue(…, ordered=True, rate_per_group=…)")
        options = options._replace(ordered=True)
    if options.ordered:
        if options.max_running_per_group not in (None, 1):
            raise ValueError(
                "an ordered queue runs a group's jobs one at a time, so max_running_per_group must be 1, "
                f"got {options.max_running_per_group!r}"
            )
        options = options._replace(max_running_per_group=1)
    return options


def merge_options(queue: str, stored: dict[str, Any], given: dict[str, Any]) -> dict[str, Any]:
    """Add a handle's options to the stored ones. Raise `ValueError` if they conflict."""
    for option, value in given.items():
        if option in stored and stored[option] != value:
            raise ValueError(
                f"queue {queue!r} has {option}={stored[option]!r}, but this handle has {option}={value!r}: use the "
                f"stored value, or change it with store.configure({queue!r}, {option}={value!r})"
            )
    merged = stored | given
    resolve_options(merged)
    return merged


def nonempty_queue_error(queue: str, stored: dict[str, Any], wanted: dict[str, Any]) -> ValueError | None:
    """Return the error to raise if the queue has jobs, or `None` if the change does not affect their order."""
    for option in ("ordered", "transport"):
        value = bool(wanted.get(option))
        if value != bool(stored.get(option)):
            return ValueError(
                f"queue {queue!r} has jobs, so {option} cannot become {value}: change it while the queue is empty"
            )
    return None


def missing_group(queue: str) -> ValueError:
    """Return the error for enqueueing on a transport without a group."""
    return ValueError(f"queue {queue!r} is a transport, so every job needs a group: pass group=")


def unknown_limit(queue: str, names: Iterable[str]) -> ValueError:
    """Return the error for a queue that refers to undefined shared limits."""
    name = min(names)
    return ValueError(
        f"queue {queue!r} shares the limit {name!r}, which does not exist: define it first, with "
        f"store.limit({name!r}, max_running=10) or `rota limit {name} --max-running 10`"
    )


# Limits. Rates use the generic cell rate algorithm (GCRA, ITU-T I.371), a token bucket stored as a single instant:
# the time at which the bucket is full again. Each claim advances it by `rate.interval`.


def max_full_at(rate: Rate, now: int) -> int:
    """Return when a bucket that is empty now is full again."""
    return now + rate.burst * rate.interval


def full_at(stored: int, rate: Rate, now: int) -> int:
    """Clamp a rate's stored instant before advancing it.

    The upper bound discards debt left by a slower rate or a clock that went back. The lower bound lets a slightly late
    claim keep its place in the cadence.
    """
    return max(min(stored, max_full_at(rate, now)), now - min(rate.interval // 2, MAX_LATENESS))


def available_starts(stored: int, rate: Rate, now: int) -> int:
    """Return how many claims a rate allows now."""
    return (max_full_at(rate, now) - full_at(stored, rate, now)) // rate.interval


def next_start(stored: int, rate: Rate, now: int) -> int:
    """Return when a rate allows the next claim, which may be in the past."""
    return min(stored, max_full_at(rate, now)) - (rate.burst - 1) * rate.interval


def next_allowed_start(limits: Iterable[tuple[int, Rate | None]], now: int, since: int) -> int | None:
    """Return when every `(stored, rate)` pair allows a claim, or `None` if they already did at `since`."""
    starts = [next_start(stored, rate, now) for stored, rate in limits if rate is not None]
    return max((start for start in starts if start > since), default=None)


def available_capacity(limits: Iterable[LimitRow], now: int, n: int) -> int:
    """Return how many claims the limits allow now, up to `n`."""
    for limit in limits:
        if limit.max_running is not None:
            n = min(n, limit.max_running - limit.running)
        if limit.rate is not None and limit.next_start_at is not None:
            n = min(n, (now - limit.next_start_at) // rates.parse(limit.rate).interval + 1)
    return max(n, 0)


def next_due(
    now: int,
    due_at: int | None,
    *,
    has_ready: bool,
    starts_at: int | None,
    has_running_limit: bool,
    group_starts_at: int | None = None,
) -> NextDue:
    """Work out when a rate-limited queue may next have a claimable job.

    Args:
        now: The current time.
        due_at: When the next job is due, ignoring limits.
        has_ready: Whether any job is ready now, ignoring limits.
        starts_at: When the queue's rates allow a claim, from `next_allowed_start`.
        has_running_limit: Whether a concurrency limit applies.
        group_starts_at: When the first rate-limited group may continue, unless `due_at` covers that.
    """
    if has_ready and group_starts_at is not None:
        due_at = min(group_starts_at, due_at or group_starts_at)
    if starts_at is not None:
        if has_ready:
            due_at = starts_at
        elif due_at is not None:
            due_at = max(starts_at, due_at)
    return NextDue(now, due_at, has_running_limit)


def limit_keys(queue: str, options: QueueOptions) -> list[str]:
    """Return the storage keys of a queue's limits, in locking order."""
    keys = [shared_limit(name) for name in options.limits]
    if options.max_running is not None or options.rate is not None:
        keys.append(own_limit(queue))
    return sorted(keys)


def own_limit(queue: str) -> str:
    """Return the storage key of a queue's own limit."""
    return f"own:{queue}"


def shared_limit(name: str) -> str:
    """Return the storage key of a shared limit."""
    return f"shared:{name}"


def limit_name(key: str) -> str | None:
    """Return the name in a shared limit's storage key, or `None` for a queue's own limit."""
    kind, _, name = key.partition(":")
    return name if kind == "shared" else None


# Statistics


def cap_counts(counts: Iterable[int]) -> tuple[tuple[int, int, int, int], tuple[State, ...]]:
    """Cap the pending, processing, done and dead counts at `COUNT_LIMIT`, and list the states that exceeded it."""
    by_state = dict(zip(get_args(State), counts, strict=True))
    capped = tuple(state for state, count in by_state.items() if count > COUNT_LIMIT)
    pending, processing, done, dead = (min(count, COUNT_LIMIT) for count in by_state.values())
    return (pending, processing, done, dead), capped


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


def group_retrying(jobs: Iterable[JobRow], where: JobFilter, now: int, *, capped: bool) -> list[ErrorGroupRow]:
    """Group retrying jobs by the cause of their latest failure, as engines do for dead letters."""
    cause_of = cache(error_cause)
    by_cause: dict[str, list[tuple[int, int, str]]] = {}
    for job in jobs:
        failed_at, error = _last_failure_time(job), job.last_error or FAILED
        if failed_at is None:  # An expired lease consumes an attempt without recording a failure.
            failed_at, error = job.claimed_at or job.run_at, "worker lost"
        if _matches_failure(where, failed_at, error, cause_of(error)):
            by_cause.setdefault(cause_of(error), []).append((failed_at, job.id, error))

    groups = []
    for cause, failures in by_cause.items():
        times = [time for time, _, _ in failures]
        last_at, example, last_error = max(failures)
        minutes = count_minutes(times, now, capped=False)
        groups.append(ErrorGroupRow(cause, len(failures), capped, min(times), last_at, example, last_error, minutes))
    return sorted(groups, key=lambda group: (-group.jobs, group.cause))


def _matches_failure(where: JobFilter, failed_at: int, error: str, cause: str) -> bool:
    return (
        where.reason is None  # Only dead letters have a reason.
        and where.cause in (None, cause)
        and (where.error is None or where.error in error or where.error in cause)
        and (where.since is None or failed_at >= where.since)
        and (where.until is None or failed_at < where.until)
    )
