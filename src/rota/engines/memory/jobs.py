"""Jobs and groups in memory."""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

from rota.core import rules
from rota.core.models import Claim, JobOptions, JobRow, Reason, State
from rota.engines.memory.undoing import Undo

if TYPE_CHECKING:
    from rota.engines.memory.batches import Batch

T = TypeVar("T")
Turn = tuple[int, int]
"""The time and the token of a claim."""
NO_TURN: Turn = (0, 0)


HOLDS_PLACE: Any = object()
"""The ``entry`` of a job that counts for the limit of its group (L3, T4)."""


class _Rare(Generic[T]):
    """A field that is ``None`` for most jobs, so that it takes no room in these. There may be millions."""

    def __set_name__(self, owner: object, name: str) -> None:
        self._name = name

    def __get__(self, job: Job, owner: object) -> T | None:
        return None if job.rare is None else job.rare.get(self._name)

    def __set__(self, job: Job, value: T | None) -> None:
        if job.rare is not None:
            job.rare[self._name] = value
        elif value is not None:
            job.rare = {self._name: value}


class Job:
    """A job."""

    __slots__ = (
        "attempts",
        "claim",
        "enqueued_at",
        "entry",
        "expires_at",
        "group",
        "headers",
        "id",
        "is_special",
        "last_error",
        "name",
        "next",
        "payload",
        "previous",
        "priority",
        "rank",
        "rare",
        "releases",
        "run_at",
        "stamp",
    )
    key = _Rare[str]()
    key_until = _Rare[int]()
    """``None``: the key is free from the first claim on (Q15)."""
    failures = _Rare[str]()
    progress = _Rare[str]()
    batch: _Rare[Batch] = _Rare()
    parked_until = _Rare[int]()
    """Until this instant, inclusive, the job holds up its group (T4)."""

    def __init__(
        self,
        number: int,
        now: int,
        # The fields of ``NewJob``, so that a job is made with ``Job(number, now, *new)``.
        payload: Any,
        stamp: JobOptions,
        _: str | None,
        name: str | None,
        delay: int | None,
        run_at: int | None,
        priority: int,
        expires: int | None,
        key: str | None,
        unique_for: int | None,
        on_conflict: str,
        headers: str | None,
    ) -> None:
        self.id = number
        self.payload = payload
        self.stamp = stamp
        self.group: Group | None = None
        """Set when the job arrives in the line."""
        self.name = name
        self.headers = headers
        self.priority = priority
        self.enqueued_at = now
        self.run_at = now if delay is None and run_at is None else rules.ready_time(now, delay, run_at)
        self.expires_at = None if expires is None else now + expires
        self.rare: dict[str, Any] | None = None
        if key is not None:
            self.rare = {"key": key, "key_until": None if unique_for is None else now + unique_for}
        self.attempts = 0
        """How many deliveries count, apart from ``claim``."""
        self.releases = 0
        self.claim: Claim | None = None
        """The last claim until it is settled, also after it has lapsed."""
        self.last_error: str | None = None
        self.is_special = key is not None or expires is not None or stamp.keep_done > 0
        """Whether there may be more to do for a claim or an ack than usual, also because a claim of it has lapsed."""
        self.entry: Any = None
        """Its current entry in the line, or among the waiting jobs of its group, or ``HOLDS_PLACE``."""
        self.rank: Any = None
        self.next: Job | None = None
        self.previous: Job | None = None

    def __lt__(self, other: object) -> bool:
        """Only obsolete entries of the same job are compared to the end, so their order does not matter."""
        return False

    def note(self, undo: Undo) -> None:
        """Note that the job is about to change."""
        undo.note(
            self._restore,
            self.id,
            self.payload,
            self.run_at,
            self.expires_at,
            self.attempts,
            self.releases,
            self.claim,
            self.last_error,
            self.rare and self.rare.copy(),
        )

    def _restore(
        self,
        number: int,
        payload: Any,
        run_at: int,
        expires_at: int | None,
        attempts: int,
        releases: int,
        claim: Claim | None,
        last_error: str | None,
        rare: dict[str, Any] | None,
    ) -> None:
        self.id = number
        self.payload = payload
        self.run_at = run_at
        self.expires_at = expires_at
        self.attempts = attempts
        self.releases = releases
        self.claim = claim
        self.last_error = last_error
        self.rare = rare

    def held_until(self) -> int | None:
        """Return the deadline of its claim, or the end of its pause in a transport."""
        return self.parked_until if self.claim is None else self.claim.claim_expires_at

    def is_held(self, now: int) -> bool:
        until = self.held_until()
        return until is not None and not rules.is_lease_expired(until, now)

    def is_waiting_for_time(self, now: int) -> bool:
        return self.claim is None and self.run_at > now

    def is_exhausted(self) -> bool:
        """Return whether no attempt would be left if its claim had lapsed (Q4)."""
        return self.claim is not None and rules.is_exhausted(self.claim.attempts, self.stamp.max_attempts)


class Ended(NamedTuple):
    """A job that is done or dead."""

    job: Job
    state: State
    at: int
    reason: Reason | None = None
    result: str | None = None
    cause: str | None = None

    def kept_until(self) -> int | None:
        """Return when it will be deleted, or ``None`` for never."""
        stamp, batch = self.job.stamp, self.job.batch
        if self.state == "dead" and batch is not None and batch.keeps_dead:
            return None
        keep = stamp.keep_done if self.state == "done" else stamp.keep_dead
        return None if keep is None else self.at + keep


def row(job: Job, ended: Ended | None = None) -> JobRow:
    """Return all that is known of a job."""
    claim = job.claim
    state: State = "pending" if claim is None else "processing"
    group = None if job.group is None else job.group.name
    return JobRow(
        id=job.id,
        state=ended.state if ended else state,
        group=group,
        name=job.name,
        payload=job.payload,
        headers=job.headers,
        priority=job.priority,
        attempts=claim.attempts if claim else job.attempts,
        max_attempts=job.stamp.max_attempts,
        releases=job.releases,
        run_at=job.run_at,
        enqueued_at=job.enqueued_at,
        expires_at=job.expires_at,
        worker_id=claim.worker_id if claim else None,
        claimed_at=claim.claimed_at if claim else None,
        claim_expires_at=claim.claim_expires_at if claim else None,
        visibility=job.stamp.visibility,
        backoff=job.stamp.backoff,
        keep_done=job.stamp.keep_done,
        keep_dead=job.stamp.keep_dead,
        key=job.key,
        batch=None if job.batch is None else job.batch.id,
        last_error=job.last_error,
        failures=job.failures,
        progress=job.progress,
        result=ended.result if ended else None,
        reason=ended.reason if ended else None,
        cause=ended.cause if ended else None,
        finished_at=ended.at if ended else None,
    )


_LINKED = ()
"""The ``entry`` of a job that is linked to the others of its group."""


class Group:
    """A group while it has live jobs. Its next job gives the group one place in the line (L2).

    The jobs that wait are linked to each other in their order. Only a job that belongs between two others goes to a
    heap, so a group needs no collection of its own. There may be a million groups.
    """

    __slots__ = (
        "claimed_at",
        "early",
        "entry",
        "first",
        "last",
        "name",
        "parked",
        "priority",
        "running",
        "size",
        "token",
        "turns",
    )

    def __init__(self, name: str, priority: int) -> None:
        self.name = name
        self.priority = priority
        """Of its last claim. In a transport, of the group (T2)."""
        self.claimed_at, self.token = NO_TURN
        """Its last claim."""
        self.turns: dict[int, Turn] | None = None
        """Its last claims of other priorities."""
        self.clear()

    def clear(self) -> None:
        """Forget where its jobs are."""
        self.size = 0
        """How many live jobs it has."""
        self.running = 0
        """How many of its jobs count for its limit (L3)."""
        self.parked: Job | None = None
        """The job that holds up the others of a transport's group until its retry (T4)."""
        self.entry: Any = None
        """Its current entry in the line."""
        self.first: Job | None = None
        self.last: Job | None = None
        self.early: list[tuple[Any, Job]] | None = None

    def __lt__(self, other: object) -> bool:
        """Only obsolete entries of the same group are compared to the end, so their order does not matter."""
        return False

    # -- Turns ---------------------------------------------------------------------------------------------------------

    def last_claim(self, priority: int) -> Turn:
        """Return the last claim of a job with this priority."""
        if priority == self.priority:
            return self.claimed_at, self.token
        return NO_TURN if self.turns is None else self.turns.get(priority, NO_TURN)

    def begin_claim(self, priority: int, now: int, token: int) -> None:
        """Count a running job, and note its claim as the last one."""
        self.running += 1
        if priority != self.priority:
            if self.turns is None:
                self.turns = {}
            self.turns[self.priority] = self.claimed_at, self.token
            self.priority = priority
        self.claimed_at, self.token = now, token

    def forget_turns(self) -> None:
        self.claimed_at, self.token = NO_TURN
        self.turns = None

    # -- The jobs that wait --------------------------------------------------------------------------------------------

    def next(self) -> Job | None:
        """Return the job that is next (L4, L5)."""
        early = self.early
        if early:
            while early and early[0][1].entry is not early[0]:
                heappop(early)
            if early and (self.first is None or early[0][0] < self.first.rank):
                return early[0][1]
        return self.first

    def add(self, job: Job, rank: Any) -> None:
        """Let a job wait. The lowest rank is next."""
        job.rank = rank
        first, last = self.first, self.last
        if first is None or last is None:
            self.first = self.last = job
        elif last.rank < rank:
            last.next = self.last = job
            job.previous = last
        elif rank < first.rank:
            first.previous = self.first = job
            job.next = first
        else:
            self._add_early(job)
            return
        job.entry = _LINKED

    def _add_early(self, job: Job) -> None:
        if self.early is None:
            self.early = []
        elif len(self.early) > 2 * self.size:
            self.early = [entry for entry in self.early if entry[1].entry is entry]
            heapify(self.early)
        job.entry = entry = (job.rank, job)
        heappush(self.early, entry)

    def pop(self) -> Job:
        """Remove and return the job that is next."""
        job = self.next() if self.early else self.first
        assert job is not None
        if job is not self.first:
            self.remove(job)
            return job
        # The usual case of ``remove``.
        self.first = after = job.next
        if after is None:
            self.last = None
        else:
            after.previous = job.next = None
        job.entry = None
        return job

    def remove(self, job: Job) -> None:
        """Remove a job that waits."""
        if job.entry is _LINKED:
            before, after = job.previous, job.next
            if before is None:
                self.first = after
            else:
                before.next = after
            if after is None:
                self.last = before
            else:
                after.previous = before
            job.next = job.previous = None
        job.entry = None
