"""The worker's decisions, free of clocks, threads and I/O. Times are in seconds."""

from __future__ import annotations

import json
import random
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from rota.core.models import Claim, JobRow, Outcome, PauseScope
from rota.core.units import DAY
from rota.errors import is_store_fault
from rota.tasks.outcomes import Fail, Retry, Snooze, underlying_error
from rota.tasks.workflows.definitions import Suspended, UnstorableValue
from rota.tasks.workflows.run import Wait
from rota.worker.errors import format_error, unwrap_group

# Payload sizes are unknown until jobs are claimed, so this also bounds how far one claim can exceed the byte budget.
MAX_PREFETCH_PER_CLAIM = 300
MAX_PREFETCH_JOBS = 1_000
MAX_PREFETCH_BYTES = 8 * 1024 * 1024
PREFETCH_SECONDS = 0.05
SLOW_JOB_SECONDS = 0.1
STORE_FAULT_DELAY = 5.0
CONTENTION_BACKOFF = (0.0, 0.002, 0.01, 0.05, 0.25, 0.25, 0.25)


@dataclass(slots=True)
class Decision:
    """How to settle an attempt."""

    outcome: Outcome
    error: str | None = None
    delay: float | None = None
    """`None` means the job's backoff for a retry, and its original ready time for a release."""
    pause: PauseScope | None = None
    result: Any = None
    exception: BaseException | None = None
    """For logs and hooks. Only `error` is stored."""
    wait: Wait | None = None
    """What a released workflow waits for."""


ACK = Decision("ack")
"""Shared by all jobs that succeed without a result."""


def decide_error(error: BaseException, *, is_final: bool = False) -> Decision:
    """Decide how to settle a job whose handler raised. Even `SystemExit` only ends the attempt."""
    try:
        decision = _requested_decision(error)
    except Exception as invalid:
        return Decision("retry", format_error(invalid), exception=invalid)
    if decision is None and is_store_fault(error):
        decision = Decision("release", delay=STORE_FAULT_DELAY * random.uniform(0.5, 1))
    elif decision is None:
        decision = Decision("fail" if is_final else "retry", format_error(error))
    decision.exception = error
    return decision


def _requested_decision(error: BaseException) -> Decision | None:
    # Subclasses can bypass validation, so their attributes go through the constructors again.
    if isinstance(error, Snooze):
        snooze = Snooze(error.delay, pause=error.pause)
        return Decision("release", delay=snooze.delay, pause=snooze.pause)
    if isinstance(error, Fail):
        return Decision("fail", Fail(error.reason).reason or format_error(underlying_error(error)))
    if isinstance(error, Retry):
        retry = Retry(error.delay, error.reason, pause=error.pause)
        return Decision("retry", retry.reason or format_error(underlying_error(error)), retry.delay, retry.pause)
    return None


def decide_wait(wait: Wait, error: BaseException) -> Decision:
    """Release a suspended workflow. Any other error came from a `finally` block or the like, and is only logged."""
    _, other = BaseExceptionGroup("", [error]).split(Suspended)
    return Decision("release", wait=wait, exception=None if other is None else unwrap_group(other))


def decide_unstorable_result(returned: str, cause: object) -> Decision:
    """Dead-letter a job that keeps its result but cannot store it. A retry would only repeat the work."""
    return decide_error(
        UnstorableValue(
            f"the task finished, but its result, a {returned}, cannot be stored ({cause}): annotate the task's return "
            "type, and return references to large data"
        )
    )


def decide_incompatible(failure: Decision, claim: Claim, now: int) -> Decision:
    """Leave a job to another version of the app, until it is older than any deployment. `now` is in microseconds."""
    if now - claim.enqueued_at <= DAY:
        return replace(defer(claim.releases, random.random()), exception=failure.exception)
    # A codec that reads from elsewhere, such as object storage, may only be suffering an outage.
    cause = failure.exception
    while cause is not None and not isinstance(cause, OSError):
        cause = cause.__cause__
    return failure if cause is None else replace(failure, outcome="retry")


def decide_timeout(timeout: float | None, cause: BaseException | None) -> Decision:
    """Retry a job that timed out. `cause` shows where its handler was interrupted."""
    error = TimeoutError(f"timed out after {timeout:g} s")
    error.__cause__ = cause
    return Decision("retry", str(error), exception=error)


def defer(releases: int, random: float) -> Decision:
    """Release a job that this worker cannot run now, with a delay that doubles up to a minute."""
    ceiling = min(2.0 ** min(releases, 6), 60.0)
    return Decision("release", delay=ceiling * (1 + random) / 2)


def is_last_attempt(claim: Claim) -> bool:
    """Return whether a failure or a crash would dead-letter the job."""
    return claim.attempts == claim.max_attempts


def shows_outcome(job: JobRow, claim: Claim, outcome: Outcome | None) -> bool:
    """Return whether a stored job shows that a claim on it was settled with this outcome."""
    if outcome in ("retry", "fail"):
        failures = json.loads(job.failures or "[]")
        return any(failure["at"] - failure["duration"] == claim.claimed_at for failure in failures)
    if outcome == "ack":
        return job.state == "done" and job.attempts == claim.attempts
    return outcome == "release" and job.releases > claim.releases


class Prefetch:
    """Sizes a queue's prefetch buffer to about 50 ms of work, within limits on jobs and bytes."""

    def __init__(self, concurrency: int) -> None:
        self._concurrency = concurrency
        self._window = 0
        self._mean_duration = 0.0
        self._payload_size = 1

    @property
    def ceiling(self) -> int:
        """The number of jobs that fit the memory budget."""
        return min(MAX_PREFETCH_JOBS, MAX_PREFETCH_BYTES // self._payload_size)

    def wanted(self, buffered: int) -> int:
        """Return how many jobs to prefetch. Refilling only a half-empty buffer keeps claims large."""
        limit = min(self._window, self.ceiling)
        return min(limit - buffered, MAX_PREFETCH_PER_CLAIM) if buffered <= limit // 2 else 0

    def record_claims(self, claims: Sequence[Claim]) -> None:
        """Update the payload size estimate, which rises at once and decays gradually."""
        # An in-memory transport delivers objects, which a claim does not copy.
        size = sum([len(claim.payload) for claim in claims if isinstance(claim.payload, str)]) // len(claims)
        self._payload_size = max(size, self._payload_size // 2, 1)

    def record_durations(self, durations: Sequence[float]) -> None:
        """Resize the window. As in TCP slow start, it grows by at most one for each finished job."""
        self._mean_duration = max((self._mean_duration + sum(durations) / len(durations)) / 2, 1e-6)
        target = int(self._concurrency * PREFETCH_SECONDS / self._mean_duration)
        self._window = 0 if self._mean_duration > SLOW_JOB_SECONDS else min(target, self._window + len(durations))

    def reset(self) -> None:
        """Stop prefetching until more jobs have finished."""
        self._window = 0


def contention_backoff(misses: int) -> float:
    """Return how long to hold off after `misses` consecutive wake-ups or claims that yielded no job."""
    return CONTENTION_BACKOFF[min(misses, len(CONTENTION_BACKOFF) - 1)]


def outage_backoff(failures: int, random: float) -> float:
    """Return the delay after consecutive failed store calls: 50 ms, doubling up to a second, with jitter."""
    return min(0.05 * 2.0 ** min(failures - 1, 10), 1.0) * (1 - random / 4)


def should_log(failures: int) -> bool:
    """Return whether to log a repeated failure: the first, second, fourth, eighth and so on."""
    return failures.bit_count() == 1
