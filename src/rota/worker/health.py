"""What ``Worker.health`` returns: the state of a worker and of its queues."""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass
from typing import Literal

from rota.core.models import Outcome

State = Literal["idle", "opening", "working", "stopping"]

# Upper bounds in seconds, for handlers that do almost nothing and for those that run for an hour.
DURATION_BOUNDS = (
    0.001,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
    30.0,
    60.0,
    300.0,
    1800.0,
    3600.0,
)


class TaskCounters:
    """What became of the jobs of one task."""

    __slots__ = ("died", "lapsed", "outcomes", "seconds")

    def __init__(self) -> None:
        self.outcomes: Counter[Outcome] = Counter()
        self.died = 0
        """How many of the retries were the last attempt, so that the job is a dead letter."""
        self.lapsed = 0
        """How many jobs died because their last claim lapsed, usually with another worker."""
        self.seconds = 0.0
        """How long its handler took."""


class Counters:
    """What happened to the jobs of one queue since the run began. The numbers only grow."""

    __slots__ = ("claimed", "durations", "lost", "tasks", "timed_out")

    def __init__(self) -> None:
        self.claimed = self.lost = self.timed_out = 0
        self.tasks: defaultdict[str | None, TaskCounters] = defaultdict(TaskCounters)
        """By the name of the task. ``None``: jobs that belong to no task."""
        self.durations = [0] * (len(DURATION_BOUNDS) + 1)

    def count(self, outcome: Outcome) -> int:
        """Return how many jobs have ended so."""
        return sum(task.outcomes[outcome] for task in list(self.tasks.values()))


@dataclass(frozen=True, slots=True)
class QueueHealth:
    """One queue of a worker. Totals count from the start of the run."""

    name: str
    concurrency: int
    running: int
    """Handlers that run now."""
    overdue: int
    """Those of them whose time is over, but that cannot be ended."""
    waiting: int
    """Claimed jobs that wait for a free slot."""
    longest_running: float
    """For how many seconds the oldest running handler has run, or 0."""
    claimed: int
    acked: int
    retried: int
    """Also jobs that had no attempt left and became dead letters."""
    failed: int
    released: int
    lost: int
    """Claims that were lost before their outcome was recorded."""
    timed_out: int
    handler_seconds: float
    """How long all handlers took together."""
    durations: tuple[int, ...]
    """How many handlers took up to each of ``DURATION_BOUNDS`` seconds, and how many took longer than the last."""


@dataclass(frozen=True, slots=True)
class WorkerHealth:
    """A worker at one moment."""

    state: State
    """``opening``: waits for its store. ``stopping``: claims no more jobs. ``idle``: does not run."""
    worker_id: str
    started_at: float | None
    """When the run began, in POSIX seconds."""
    unrecorded: int
    """Jobs whose outcome is not recorded in the store yet."""
    store_failing_since: float | None
    """Since when the store has not answered, in POSIX seconds. ``None`` while it answers."""
    queues: tuple[QueueHealth, ...]
