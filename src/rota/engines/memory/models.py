"""The mutable records of a memory store. Times are microseconds since the Unix epoch."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from rota.engines.memory.indexes import Heap
from rota.model import rules
from rota.model.rates import Rate
from rota.model.rows import Claim, JobOptions, JobRow, NewJob, Reason, State, When, convert

type SortKey = tuple[int, ...]
Resource = tuple[
    Literal["job", "moved job", "ready time", "expiry", "refund", "checkpoints", "unique key", "schedule"],
    str,
    int | str,
]
"""Something that a transaction can lock: its kind, its queue (empty for a schedule), and its ID or name."""
Category = Literal["due", "scheduled", "retrying", "processing", "done", "dead"]
"""A job's state, with "pending" subdivided for listing and counting."""


@dataclass(slots=True, eq=False)
class Job:
    """A job in any state. After changing a stored job, call `QueueState.reindex`."""

    id: int
    payload: Any
    options: JobOptions
    group: str | None
    name: str | None
    headers: str | None
    priority: int
    enqueued_at: int
    run_at: int
    expires_at: int | None
    unique_key: str | None
    key_until: int | None
    """The end of the `unique_for` period, or `None` if the first claim releases the key."""
    batch: int | None = None

    state: State = "pending"
    category: Category | None = None
    indexes: list[set[Job] | Heap[Any, Any]] = field(default_factory=list)
    """Together with `category`, where the job is currently indexed."""
    claim: Claim | None = None
    """Set while the job is processing, even if the lease has expired."""
    parked_until: int | None = None
    """In a transport, a delayed nack blocks the job's group up to and including this time."""
    attempts: int = 0
    releases: int = 0
    has_lost_lease: bool = False
    progress: str | None = None
    last_error: str | None = None
    failures: str | None = None

    finished_at: int | None = None
    result: str | None = None
    reason: Reason | None = None
    cause: str | None = None

    @property
    def is_exhausted(self) -> bool:
        """Whether all attempts are used, counting the current one."""
        return rules.is_exhausted(self.attempts, self.options.max_attempts)

    @property
    def is_suspect(self) -> bool:
        """Whether a claim of this ready job would be a suspect. If it is still processing, its lease has expired."""
        return self.attempts + 1 == self.options.max_attempts and (self.has_lost_lease or self.state == "processing")

    def add_to(self, index: set[Job]) -> None:
        """Join a set until the job is next reindexed."""
        index.add(self)
        self.indexes.append(index)

    def push_to[K](self, index: Heap[Any, K], key: K) -> None:
        """Join a heap until the job is next reindexed."""
        index.push(self, key)
        self.indexes.append(index)

    def as_key_holder(self) -> KeyHolder:
        """Return what is stored with this job's unique key."""
        return KeyHolder(self.id, self.key_until, self.name, self.group)

    def is_expired(self, now: int) -> bool:
        """Whether the job itself, as opposed to its lease, has expired."""
        return rules.is_expired(self.expires_at, now)

    def is_delayed(self, now: int) -> bool:
        """Whether the job is pending and not yet due."""
        return self.state == "pending" and self.run_at > now

    def categorize(self, now: int) -> Category:
        """Return the category in which the job belongs."""
        if self.state != "pending":
            return self.state
        if self.attempts:
            return "retrying"
        return "scheduled" if self.run_at > now else "due"

    def next_change(self, now: int) -> int | None:
        """Return when the passage of time next affects this live job."""
        times = [self.claim.claim_expires_at + 1 if self.claim else self.run_at]
        if self.parked_until is not None:
            times.append(self.parked_until + 1)
        if self.expires_at is not None:
            times.append(self.expires_at)
        for time in sorted(times):
            if time > now:
                return time
        return None

    def to_row(self) -> JobRow:
        """Return an immutable snapshot."""
        claim = self.claim
        return convert(
            self,
            JobRow,
            token=claim.token if claim else None,
            worker_id=claim.worker_id if claim else None,
            claimed_at=claim.claimed_at if claim else None,
            claim_expires_at=claim.claim_expires_at if claim else None,
            **self.options._asdict(),
        )


class LastClaim(NamedTuple):
    """When a group was last served, which determines its position in the round robin."""

    at: int
    token: int


@dataclass(slots=True, eq=False)
class Group:
    """The live jobs of a queue that share a group name."""

    name: str
    priority: int
    """The priority of the first job. In a transport, later jobs inherit it."""
    jobs: dict[int, Job] = field(default_factory=dict)
    last_id: int = 0
    """The highest ID that has joined the group."""
    waiting: Heap[Job, SortKey] = field(default_factory=Heap)
    """The candidates for `head`."""
    head: Job | None = None
    """The one job that represents the group among the queue's ready jobs, or `None` if the group is blocked."""
    running: set[Job] = field(default_factory=set)
    parked: Job | None = None
    last_claims: dict[int, LastClaim] = field(default_factory=dict)
    """Keyed by priority, because each priority has its own round robin."""

    @property
    def next_job(self) -> Job | None:
        """The job that the rest of the group is waiting for, whether or not it is claimable."""
        return self.parked or (self.waiting.first()[1] if self.waiting else None)


class KeyHolder(NamedTuple):
    """The job that holds a unique key, and the time until which it does so even if it finishes."""

    job_id: int
    until: int | None
    name: str | None
    group: str | None

    def is_retained(self, now: int) -> bool:
        """Whether the `unique_for` period is still running."""
        return self.until is not None and self.until > now


@dataclass(slots=True, eq=False)
class Limit:
    """A concurrency limit and a rate limit, either shared by name or private to one queue."""

    name: str | None = None
    max_running: int | None = None
    rate: Rate | None = None
    full_at: int = 0
    """When the rate's whole burst is available again. See `rules.full_at`."""
    debt: int = 0
    queues: set[str] = field(default_factory=set)


@dataclass(slots=True, eq=False)
class Batch:
    """Jobs that were enqueued together, and the callback that follows them."""

    id: int
    name: str | None
    queue: str
    when: When
    enqueued_at: int
    total: int
    callback_queue: str
    callback: NewJob | None
    """`None` once it has been enqueued or cancelled."""
    callback_id: int | None = None
    finished_at: int | None = None
