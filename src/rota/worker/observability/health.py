"""The snapshots that `App.health` returns."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

State = Literal["idle", "opening", "working", "stopping"]
StopReason = Literal["requested", "signal", "burst", "max_jobs", "max_memory", "error"]

DURATION_BOUNDS = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 1800, 3600)
"""Upper bounds of the histogram buckets, in seconds."""


@dataclass(frozen=True, slots=True)
class QueueHealth:
    """A worker's activity on one queue. Totals count from the start of the run."""

    name: str
    concurrency: int
    running: int
    """Handlers that are running now."""
    overdue: int
    """Running handlers that have timed out but cannot be stopped. They do not occupy a slot."""
    waiting: int
    """Claimed jobs that have not started."""
    longest_running: float
    """Age of the oldest running handler in seconds, or 0."""
    claimed: int
    acked: int
    retried: int
    """Failed attempts, including last attempts that dead-lettered their job."""
    failed: int
    """Jobs dead-lettered by `Fail` or `fail_on`, or because their worker was lost."""
    released: int
    lost: int
    """Leases that were lost before the outcome was stored."""
    timed_out: int
    handler_seconds: float
    """Total duration of all finished attempts."""
    durations: tuple[int, ...]
    """Attempts per bucket of `DURATION_BOUNDS`, followed by those that took longer."""
    conflict: str | None = None
    """If the worker is not serving the queue because its declared options cannot be stored, the reason and the fix."""


@dataclass(frozen=True, slots=True)
class WorkerHealth:
    """A snapshot of a worker."""

    state: State
    """`idle` if it is not running, `opening` while it waits for its store and resources, `working` or `stopping`."""
    worker_id: str
    started_at: float | None = None
    """When the run started, in POSIX seconds."""
    unrecorded: int = 0
    """Finished jobs whose outcome is not stored yet."""
    store_failing_since: float | None = None
    """When the current store outage began, in POSIX seconds, or `None` if the store is reachable."""
    queues: tuple[QueueHealth, ...] = ()
