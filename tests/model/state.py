"""The model's state and claim order, written to be obviously correct rather than fast.

The model shares Rota's row types, but none of its logic. Times are whole microseconds. Start with `ready()`:
everything else here decides which jobs it returns. `operations.py` has the calls that change them.
"""

from __future__ import annotations

import copy
import itertools
import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Self

from rota.model.rows import Override, Pause, QueueOptions

NO_LIMIT = 2**62


@dataclass
class Job:
    """A job in any state: the fields of `JobRow`, plus engine-internal state."""

    id: int
    group: str | None
    name: str | None
    payload: Any
    headers: str | None
    priority: int
    max_attempts: int | None
    run_at: int
    enqueued_at: int
    expires_at: int | None
    visibility: int
    backoff: int
    keep_done: int
    keep_dead: int | None
    unique_key: str | None
    key_until: int | None
    """`None` if the first claim releases the unique key (Q15)."""
    state: str = "pending"
    attempts: int = 0
    releases: int = 0
    has_lost_lease: bool = False
    is_redelivered: bool = False
    worker_id: str | None = None
    claimed_at: int | None = None
    claim_expires_at: int | None = None
    token: int = 0
    parked_until: int | None = None
    """T4: until this instant, inclusive, the job blocks its group."""
    last_error: str | None = None
    failed: list[dict[str, Any]] = field(default_factory=list)
    progress: None = None
    result: str | None = None
    reason: str | None = None
    finished_at: int | None = None
    batch: int | None = None
    """The model has no callbacks, so a batch is only a label."""
    checkpoints: frozenset[str] = frozenset()
    """Only their names."""
    output: frozenset[str] = frozenset()
    """The names of the rows that are stored like checkpoints, but do not make the job a workflow."""
    holds_group: bool = False
    """L5: a worker has started this workflow since it last joined its group."""
    waits_for: str | None = None
    until: frozenset[tuple[str, str]] = frozenset()
    """F7: each sleep that has a signal, with that signal."""
    is_interrupted: bool = False
    """F16: a cancel request has come during a run, and ends the next wait."""

    @property
    def failures(self) -> str | None:
        return json.dumps(self.failed) if self.failed else None

    @property
    def cause(self) -> str | None:
        """The last error with its digits masked; traces use no other values (D2)."""
        return re.sub(r"\d+", "…", self.last_error or "") if self.state == "dead" else None


class QueueState:
    """One queue, with its explicit options and a clock."""

    name = "model"

    def __init__(self, options: dict[str, Any], clock: Callable[[], int]) -> None:
        self.stored = options
        self.clock = clock
        self.table: dict[int, Job] = {}
        """All jobs by id, in any state."""
        self.keys: dict[str, tuple[int, int | None, str | None, str | None]] = {}
        """The ID, the end of the period, the name and the group of each key's last holder."""
        """The holder of each unique key, and the end of its `unique_for` period (Q15)."""
        self.pauses: dict[str | None, Pause] = {}
        """By group. `None` is the whole queue."""
        self.store_pause: Pause | None = None
        self.overridden: dict[str, Override] = {}
        self.next_starts: dict[str, int] = {}
        """When each group's rate allows its next claim (R2). Traces only use a burst of 1."""
        self.last_claims: dict[tuple[str, int], tuple[int, int]] = {}
        """Time and token of the last claim in each group, for each priority (L2)."""
        # IDs and tokens come from one counter (C10).
        self.next_id = itertools.count(1).__next__

    @property
    def options(self) -> QueueOptions:
        options = QueueOptions(**self.stored)
        if options.ordered or options.transport:
            return options._replace(ordered=True, max_running_per_group=1)
        return options

    def copy(self) -> Self:
        """Return an independent copy."""
        other = copy.copy(self)
        other.table = {job_id: copy.copy(job) for job_id, job in self.table.items()}
        other.keys, other.pauses, other.last_claims = {**self.keys}, {**self.pauses}, {**self.last_claims}
        other.overridden, other.next_starts = {**self.overridden}, {**self.next_starts}
        return other

    # Claim order

    def ready(self, min_priority: int | None = None) -> list[Job]:
        """Return the ungrouped jobs and group heads that are claimable, in claim order (L1)."""
        if self.is_paused() or self.capacity() <= 0:
            return []
        heads = [job for job in self.live() if job.group is None and self.is_claimable(job)]
        for group in {job.group for job in self.live() if job.group is not None}:
            next_job = self.group_head(group)
            if next_job is not None and self.is_claimable(next_job) and not self.is_blocked(group):
                heads.append(next_job)
        visible = [job for job in heads if min_priority is None or job.priority >= min_priority]
        return sorted(visible, key=self.sort_key)

    def capacity(self) -> int:
        """Return how many more jobs may run at the same time (R1)."""
        return (self.options.max_running or NO_LIMIT) - sum(self.is_running(job) for job in self.live())

    def group_head(self, group: str) -> Job | None:
        """Return a group's next job (L4, L5)."""
        if self.options.ordered:
            # A job that is not ready yet blocks its group.
            waiting = [job for job in self.live(group) if not self.occupies_slot(job) and not self.is_expired(job)]
            return min(waiting, key=lambda job: (not job.holds_group, job.id), default=None)
        return min([job for job in self.live(group) if self.is_claimable(job)], key=self.rank, default=None)

    def is_blocked(self, group: str) -> bool:
        """Return whether a group is paused, throttled or at its concurrency limit (L3, L7, R2)."""
        running = sum(self.occupies_slot(job) for job in self.live(group))
        is_throttled = self.next_starts.get(group, 0) > self.clock()
        return self.active_pause(group) is not None or is_throttled or running >= self.group_limit(group)

    def rank(self, job: Job) -> tuple[int, ...]:
        """Return the sort key that decides which job of a group is next, unless the queue is ordered (L4)."""
        return -job.priority, job.run_at, job.id

    def sort_key(self, job: Job) -> tuple[int, int, int, int]:
        """Return a ready job's position: priority, whether its group was served, time and sequence."""
        if job.group is None:
            return -job.priority, 0, job.run_at, job.id
        if self.options.transport:
            _, token = self.last_claims.get((job.group, 0), (0, 0))
            return (0, 1, 0, token) if token else (0, 0, 0, job.id)  # T1
        ready = max(job.run_at, job.enqueued_at), job.id
        last_claim = self.last_claims.get((job.group, job.priority), ready)
        return -job.priority, 0, *max(ready, last_claim)

    def is_claimable(self, job: Job) -> bool:
        """Q3, apart from the group."""
        if self.is_expired(job) or self.occupies_slot(job):
            return False
        return job.state == "processing" or job.run_at <= self.clock()

    def is_running(self, job: Job) -> bool:
        """Return whether the job has a valid claim. At exactly the deadline it is still valid (Q6)."""
        return job.state == "processing" and job.claim_expires_at >= self.clock()

    def occupies_slot(self, job: Job) -> bool:
        """Return whether the job counts against its group's limit (L3, T4)."""
        return self.is_running(job) or (job.parked_until is not None and job.parked_until >= self.clock())

    def is_expired(self, job: Job) -> bool:
        return job.expires_at is not None and job.expires_at <= self.clock()

    def is_exhausted(self, job: Job) -> bool:
        return job.max_attempts is not None and job.attempts >= job.max_attempts

    def group_limit(self, group: str) -> int:
        """R7"""
        override = self.overridden.get(group, Override(group))
        return (not self.options.ordered and override.max_running) or self.limit_per_group()

    def group_interval(self, group: str) -> int | None:
        """Return the time between a group's claims, if it has a rate (R7). Traces only use rates such as `1/2.5s`."""
        override = self.overridden.get(group, Override(group))
        rate = (not self.options.transport and override.rate) or self.options.rate_per_group
        return None if rate is None else round(float(rate[2:-1] or 1) * 1_000_000)

    def limit_per_group(self) -> int:
        return self.options.max_running_per_group or NO_LIMIT

    def live(self, group: str | None = None) -> list[Job]:
        """Return the pending and processing jobs of the queue or of a group."""
        live = [job for job in self.table.values() if job.finished_at is None]
        return [job for job in live if group is None or job.group == group]

    def active_pause(self, group: str | None) -> Pause | None:
        """Return the active pause of a group, or of the queue for `None` (L7)."""
        pause = self.pauses.get(group)
        if pause is None or (pause.until is not None and pause.until <= self.clock()):
            return None
        return pause

    def active_store_pause(self) -> Pause | None:
        """L13"""
        pause = self.store_pause
        return pause if pause and (pause.until is None or pause.until > self.clock()) else None

    def is_paused(self) -> bool:
        """Return whether a pause stops the whole queue."""
        return bool(self.active_pause(None) or self.active_store_pause())
