"""What a job remembers between deliveries. Marks are stored beside its output, so they do not make it a workflow."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Any, TypeVar
from zlib import crc32

import psutil

from rota.core import units
from rota.core.models import OutputRow
from rota.core.rates import Rate
from rota.core.rules import OUTPUT_PREFIX, read_failures
from rota.errors import EngineBusy, EngineUnavailable, LeaseLost, OutcomeUnknown
from rota.records import WorkerRecord
from rota.tasks.outcomes import Snooze

T = TypeVar("T")

RATE_LIMIT_QUEUE = "celery.rate_limits"
"""Has no jobs. A shared limit can only be charged through a queue that lists it, and that throttles all its claims."""
UNITS_PER_TURN = 100  # A charge may overdraw a limit by one unit, which is then a small part of a turn.
MAX_TURN_WAIT = 10 * units.MINUTE  # Bounds the delay that cancelled jobs leave behind.
MAX_TURN_LATENESS = 2 * units.MICROSECONDS
MAX_REPORT_WAIT = 15
"""Seconds within which a live worker reports, once the store is back."""


def persist(job: Any, call: Callable[[], T]) -> T:
    """Repeat a call while the store is down and the lease lasts. A failed attempt would look like a crash."""
    while True:
        try:
            return call()
        except (EngineBusy, EngineUnavailable, OutcomeUnknown):
            if job.lost.wait(0.5):
                raise


def record_start(job: Any) -> None:
    """Record that a job is about to run."""
    _write(job, "start", job.claim.claimed_at, job.claim.attempts, crc32(job.claim.worker_id.encode()))


def has_started(job: Any) -> bool:
    """Return whether a job has recorded a start, and has not been redriven since."""
    claim = job.claim
    if (claim.attempts == 1 and not claim.releases) or not (start := _read(job, "start")):
        return False
    claimed_at, attempts, _ = start
    row = job.context.engine.get(claim.id)
    has_failed = any(failure["at"] >= claimed_at for failure in read_failures(row and row.failures))
    # After a failure, only a redrive keeps the number of attempts from rising.
    return not has_failed or claim.attempts > attempts


def started_at(job: Any) -> int:
    """Return when the run that recorded a start was claimed, which identifies it."""
    return next(iter(_read(job, "start")), 0)


def is_still_running(job: Any) -> bool:
    """Return whether the run that recorded a start has outlived its lease, as it does in an outage."""
    if not (start := _read(job, "start")):
        return False
    claimed_at, _, starter = start
    for _ in range(MAX_REPORT_WAIT):
        worker = next((each for each in job.store.workers() if crc32(each.id.encode()) == starter), None)
        if worker is None or _has_exited(worker):
            return False
        if not worker.lost and (job.id, units.seconds(claimed_at)) in [(run.id, run.since) for run in worker.running]:
            return True
        if worker.seen_at >= units.seconds(job.claim.claimed_at):
            return False
        job.lost.wait(1)
    return False


def _has_exited(worker: WorkerRecord) -> bool:
    try:
        return worker.host == socket.gethostname() and psutil.Process(worker.process).status() == psutil.STATUS_ZOMBIE
    except psutil.Error as error:
        return isinstance(error, psutil.NoSuchProcess)


def count_restart(job: Any) -> int:
    """Record that a job starts again after a crash, and return how often it has."""
    count, attempts = _read(job, "restarts") or (0, 0)
    if attempts != job.claim.attempts:
        count += 1
        _write(job, "restarts", count, job.claim.attempts)
    return count


def wait_for_turn(job: Any, per_second: float) -> None:
    """Reserve the job's turn under its task's rate limit, and raise `Snooze` unless that is now."""
    store, name = job.store, f"{job.claim.name} at {per_second:g}/s"
    engine = store.session.engine
    # Late jobs queue up again, or they would all start at once after an outage.
    if job.claim.releases and (turn := _read(job, "turn")) and engine.now() <= turn[0] + MAX_TURN_LATENESS:
        return
    limits = engine.queue(RATE_LIMIT_QUEUE, {})
    while (charge := limits.spend(name, UNITS_PER_TURN, MAX_TURN_WAIT)) is None:
        store.limit(name, rate=Rate(UNITS_PER_TURN, per=max(1 / per_second, 1e-4)))
        store.configure(RATE_LIMIT_QUEUE, limits=[*limits.options().limits, name])
    if charge.wait:
        if charge.is_charged:
            _write(job, "turn", engine.now() + charge.wait)
        raise Snooze(units.seconds(charge.wait))


def _read(job: Any, name: str) -> list[int]:
    (value,) = job.context.engine.read_output(job.claim.id, [f"{OUTPUT_PREFIX}celery:{name}"])
    return [int(number) for number in (value or "").split()]


def _write(job: Any, name: str, *numbers: int) -> None:
    """Store a mark, which only replaces a smaller one. Without a lease, the store silently ignores it."""
    text = " ".join(f"{number:020}" for number in numbers)
    job.context.engine.save_output([OutputRow(job.claim, f"{OUTPUT_PREFIX}celery:{name}", text)])
    if _read(job, name) != list(numbers):
        raise LeaseLost(f"job {job.claim.id} lost its lease before its task started")
