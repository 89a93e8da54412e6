"""The records that inspection returns: snapshots with times in POSIX seconds (C2) and decoded payloads."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Generic, Literal, NamedTuple

from rota.client.payloads import decode
from rota.core import explain
from rota.core.codecs import Codec
from rota.core.models import (
    BatchRow,
    ExplainInput,
    ExplanationRow,
    GroupRow,
    JobRow,
    LimitRow,
    Pause,
    Reason,
    ScheduleRow,
    State,
    StatsRow,
    When,
)
from rota.core.units import Duration, Instant, optional_seconds, seconds

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    R = TypeVar("R", covariant=True, default=Any)
else:
    from typing import TypeVar

    R = TypeVar("R", covariant=True)


@dataclass(slots=True, repr=False, eq=False)
class JobSpec(Generic[R]):
    """A payload with the options of ``enqueue``. ``task.item(…)`` returns one, and ``R`` is the result of its job."""

    payload: Any
    queue: str | None = None
    """For schedules and callbacks. Default: the queue that the item is given to."""
    group: str | None = None
    name: str | None = None
    delay: Duration | None = None
    run_at: Instant | None = None
    priority: int = 0
    expires: Duration | None = None
    max_attempts: float | None = None
    """``math.inf``: unlimited, because ``None`` means "not given"."""
    visibility: Duration | None = None
    backoff: Duration | None = None
    keep_done: Duration | None = None
    keep_dead: Duration | None = None
    unique_key: str | None = None
    unique_for: Duration | None = None
    headers: Mapping[str, str] | None = None

    def options(self) -> dict[str, Any]:
        """Return the options of ``enqueue`` that are set."""
        given = {field.name: getattr(self, field.name) for field in fields(self)}
        del given["payload"], given["queue"]
        return {name: value for name, value in given.items() if value is not None}

    def __eq__(self, other: object) -> bool:
        return self._comparable() == other._comparable() if isinstance(other, JobSpec) else NotImplemented

    __hash__ = None  # type: ignore[assignment]

    def _comparable(self) -> list[Any]:
        """Return the fields, with times in seconds, because 60 and ``timedelta(minutes=1)`` are the same delay."""
        options = [getattr(self, field.name) for field in fields(self)[1:]]
        return [self.payload, *map(_in_seconds, options)]

    def __repr__(self) -> str:
        given = {"queue": self.queue} | self.options()
        options = [f"{name}={_in_seconds(value)!r}" for name, value in given.items()]
        return f"JobSpec({', '.join([repr(self.payload), *options])})"


def _in_seconds(option: Any) -> Any:
    if isinstance(option, timedelta):
        option = option.total_seconds()
    elif isinstance(option, datetime):
        option = option.timestamp()
    return int(option) if isinstance(option, float) and option.is_integer() else option


@dataclass(frozen=True, slots=True)
class Failure:
    """One failed attempt of a job (D1)."""

    at: float
    worker_id: str
    seconds: float
    """How long the attempt took."""
    error: str


class Progress(NamedTuple):
    """What a running job has reported last (Q16)."""

    done: float
    """How much is done, from 0 to 1."""
    text: str


@dataclass(frozen=True, slots=True)
class JobRecord:
    """A snapshot of a job in any state (Q11)."""

    id: int
    queue: str
    state: State
    group: str | None
    name: str | None
    payload: Any
    headers: dict[str, str]
    priority: int
    attempts: int
    max_attempts: int | None
    releases: int
    run_at: float
    enqueued_at: float
    expires_at: float | None
    worker_id: str | None
    claimed_at: float | None
    claim_expires_at: float | None
    visibility: float
    backoff: float
    keep_done: float
    keep_dead: float | None
    unique_key: str | None
    batch: int | None
    """The id of its batch."""
    last_error: str | None
    failures: list[Failure]
    """The last five, oldest first."""
    progress: Progress | None
    """What the job has reported last, also in an earlier attempt."""
    result: Any
    reason: Reason | None
    """Why a dead job died."""
    cause: str | None
    """The error and the place that jobs with the same cause of death share (D2)."""
    died_at: float | None
    done_at: float | None


def count_old_failures(job: JobRecord) -> int:
    """Return how many of its failures are older than its last redrive, which gave it all its attempts again."""
    has_not_failed = job.state in ("processing", "done")
    return max(len(job.failures) - (job.attempts - has_not_failed), 0)


@dataclass(frozen=True, slots=True)
class Group:
    """A group that has jobs or is paused (Q14)."""

    name: str
    jobs: int
    """Counted up to 1,000."""
    running: int
    priority: int
    oldest_at: float | None
    """When the oldest job was enqueued, or ``None`` for a paused group without jobs."""
    last_claimed_at: float | None
    paused: bool
    since: float | None
    """When it was paused."""
    reason: str | None
    """Why it is paused, or which limit holds it back."""
    until: float | None


@dataclass(frozen=True, slots=True)
class QueueStats:
    """The number of jobs by state, and when there is work (Q14)."""

    pending: int
    processing: int
    done: int
    dead: int
    capped: tuple[State, ...]
    """The states that have more jobs than were counted."""
    ready: int
    """Pending jobs whose time has come, also behind others of their group. 10,000 means "or more"."""
    oldest_ready_age: float | None
    """For how many seconds the oldest ready job has waited."""
    next_due_at: float | None
    """When the next job may become claimable by itself."""
    paused: bool
    reason: str | None
    """Why it is paused, or which limit holds it back."""
    until: float | None


@dataclass(frozen=True, slots=True)
class BatchStats:
    """How far a batch is (B3)."""

    total: int
    open: int
    """Pending and processing jobs."""
    dead: int
    done: int
    """All others, also cancelled and purged ones."""
    when: When
    """What the callback waits for: the end of all jobs, or also that none of them is dead."""
    enqueued_at: float
    finished_at: float | None
    """When the callback was enqueued or cancelled."""
    callback: int | None
    """The id of the callback, if it was enqueued."""
    callback_queue: str


@dataclass(frozen=True, slots=True)
class JobPage:
    """Some jobs of a queue, and where the next ones begin (Q14)."""

    jobs: list[JobRecord]
    next: int | None
    """Pass it as ``after`` for the next page. ``None``: this is the last one."""


@dataclass(frozen=True, slots=True)
class Limit:
    """A limit that queues share (R)."""

    name: str
    max_running: int | None
    rate: str | None
    """Like ``500/m``."""
    running: int
    """How many jobs run under it, if it has ``max_running``."""
    next_start_at: float | None
    """When its rate allows the next job."""


@dataclass(frozen=True, slots=True)
class Explanation:
    """Why a job or a group does not run (Q14). ``reason`` continues the sentence "It does not run because"."""

    claimable: bool
    """Whether the next claim can get it."""
    reason: str
    since: float | None
    until: float | None
    jobs: tuple[int, ...]
    """The jobs of its group that have to end or to run first."""
    advice: str | None
    """What to do."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """A schedule in the store (section S)."""

    name: str
    when: str | float
    """A cron expression, or a number of seconds."""
    item: JobSpec[Any]
    tz: str
    missed: Literal["latest", "all"]
    within: float | None
    overlap: Literal["allow", "skip"]
    jitter: float
    declared: bool
    """Whether an app declares it. Then only workers with this declaration run it."""
    created_at: float
    next_at: float
    """Its next slot. If no worker runs, it may have passed."""
    paused: bool
    reason: str | None
    """Why it is paused."""
    last_fire_time: float | None
    """The last one that had a job."""
    last_job: int | None
    """The id of the last job, in the queue of ``item``."""


# A worker advances a schedule within a few seconds. One that is later than this has none.
_LATE = 60


def is_late(schedule: Schedule, now: float) -> bool:
    """Return whether a schedule has missed a run, because no worker enqueues its job."""
    return not schedule.paused and schedule.next_at + _LATE < now


# -- From the rows of an engine ----------------------------------------------------------------------------------------


def job_record(row: JobRow, queue: str, codec: Codec, results: Codec) -> JobRecord:
    """Return a job as its users see it."""
    return JobRecord(
        id=row.id,
        queue=queue,
        state=row.state,
        group=row.group,
        name=row.name,
        payload=decode(codec, row.payload),
        headers=json.loads(row.headers or "{}"),
        priority=row.priority,
        attempts=row.attempts,
        max_attempts=row.max_attempts,
        releases=row.releases,
        run_at=seconds(row.run_at),
        enqueued_at=seconds(row.enqueued_at),
        expires_at=optional_seconds(row.expires_at),
        worker_id=row.worker_id,
        claimed_at=optional_seconds(row.claimed_at),
        claim_expires_at=optional_seconds(row.claim_expires_at),
        visibility=seconds(row.visibility),
        backoff=seconds(row.backoff),
        keep_done=seconds(row.keep_done),
        keep_dead=optional_seconds(row.keep_dead),
        unique_key=row.key,
        batch=row.batch,
        last_error=row.last_error,
        failures=[_failure(**failure) for failure in json.loads(row.failures or "[]")],
        progress=None if row.progress is None else Progress(*json.loads(row.progress)),
        result=None if row.result is None else decode(results, row.result),
        reason=row.reason,
        cause=row.cause,
        died_at=optional_seconds(row.finished_at) if row.state == "dead" else None,
        done_at=optional_seconds(row.finished_at) if row.state == "done" else None,
    )


def schedule(row: ScheduleRow, codec: Codec) -> Schedule:
    """Return a schedule as its users see it."""
    from rota.core.schedules import read_plan

    plan = read_plan(row)
    job, stamp = plan.job, plan.job.stamp
    return Schedule(
        name=row.name,
        when=plan.when if isinstance(plan.when, str) else seconds(plan.when),
        item=JobSpec(
            decode(codec, job.payload),
            queue=row.queue,
            group=job.group,
            name=job.name,
            delay=optional_seconds(job.delay),
            priority=job.priority,
            expires=optional_seconds(job.expires),
            max_attempts=stamp.max_attempts,
            visibility=seconds(stamp.visibility),
            backoff=seconds(stamp.backoff),
            keep_done=seconds(stamp.keep_done),
            keep_dead=optional_seconds(stamp.keep_dead),
            unique_key=job.key,
            unique_for=optional_seconds(job.unique_for),
            headers=json.loads(job.headers) if job.headers else None,
        ),
        tz=plan.tz,
        missed=plan.missed,
        within=optional_seconds(plan.within),
        overlap=plan.overlap,
        jitter=seconds(plan.jitter),
        declared=row.declared,
        created_at=seconds(row.created_at),
        next_at=seconds(row.next_at),
        paused=row.paused_at is not None,
        reason=row.reason,
        last_fire_time=optional_seconds(row.last_fire_time),
        last_job=row.last_job,
    )


def has_changed(earlier: JobRecord, later: JobRecord) -> bool:
    """Return whether more has happened to a job than heartbeats of its worker."""
    return replace(later, claim_expires_at=earlier.claim_expires_at) != earlier


def _failure(at: int, worker_id: str, duration: int, error: str) -> Failure:
    return Failure(at=seconds(at), worker_id=worker_id, seconds=seconds(duration), error=error)


def group(row: GroupRow) -> Group:
    """Return a group as its users see it."""
    paused, reason, until = _suspension(row.suspension, row.held_back)
    return Group(
        name=row.name,
        jobs=row.jobs,
        running=row.running,
        priority=row.priority,
        oldest_at=optional_seconds(row.oldest_at),
        last_claimed_at=optional_seconds(row.last_claimed_at),
        paused=paused,
        since=None if row.suspension is None else seconds(row.suspension.since),
        reason=reason,
        until=until,
    )


def stats(row: StatsRow) -> QueueStats:
    """Return the counts as their users see them."""
    paused, reason, until = _suspension(row.suspension, explain.explain_limits(row.limits, row.now))
    ready_since = row.oldest_ready_at
    return QueueStats(
        pending=row.pending,
        processing=row.processing,
        done=row.done,
        dead=row.dead,
        capped=row.capped,
        ready=row.ready,
        oldest_ready_age=None if ready_since is None else seconds(max(row.now - ready_since, 0)),
        next_due_at=optional_seconds(row.next_due_at),
        paused=paused,
        reason=reason,
        until=until,
    )


def batch_stats(row: BatchRow) -> BatchStats:
    """Return the counts of a batch as its users see them."""
    return BatchStats(
        total=row.total,
        open=row.open,
        dead=row.dead,
        done=row.total - row.open - row.dead,
        when=row.when,
        enqueued_at=seconds(row.enqueued_at),
        finished_at=optional_seconds(row.finished_at),
        callback=row.callback_id,
        callback_queue=row.callback_queue,
    )


def limit(row: LimitRow) -> Limit:
    """Return a limit as its users see it."""
    return Limit(row.name or "", row.max_running, row.rate, row.running, optional_seconds(row.next_start_at))


def explanation(explain_input: ExplainInput) -> Explanation:
    """Return why a job or a group does not run."""
    row = explain.explain(explain_input)
    return Explanation(
        claimable=row.claimable,
        reason=row.reason,
        since=optional_seconds(row.since),
        until=optional_seconds(row.until),
        jobs=row.jobs,
        advice=row.advice,
    )


def _suspension(row: Pause | None, held_back: ExplanationRow | None) -> tuple[bool, str | None, float | None]:
    """Return whether it is paused, and why and until when nothing starts because of that or of a limit."""
    if row is not None:
        return True, row.reason, optional_seconds(row.until)
    return (False, None, None) if held_back is None else (False, held_back.reason, optional_seconds(held_back.until))
