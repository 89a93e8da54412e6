"""The rows that stores and engines exchange: named tuples without behaviour.

Times are whole microseconds since the Unix epoch. Payloads, results, headers and failures are text, as they are stored;
only a transport in memory keeps the published objects themselves (T6). SQL engines take their column lists from
``_fields`` and build rows with ``_make``, so a new field is added in one place.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

State = Literal["pending", "processing", "done", "dead"]
Outcome = Literal["ack", "retry", "release", "fail"]
OnDead = Literal["continue", "pause"]
PauseScope = Literal["group", "queue"]
OnConflict = Literal["return", "replace", "raise"]
When = Literal["settled", "done"]
"""When the callback of a batch is enqueued: when all jobs have ended, or when none of them is dead (B1)."""
Position = Literal["original", "tail"]
Reason = Literal["failed", "max attempts exceeded", "expired"]


class JobOptions(NamedTuple):
    """The options that are stored with a job and apply for its whole life (Q1). ``None``: unlimited, or for ever."""

    visibility: int
    max_attempts: int | None
    backoff: int
    keep_done: int
    keep_dead: int | None


class QueueOptions(NamedTuple):
    """The options that are stored with a queue (L9)."""

    ordered: bool = False
    max_running: int | None = None
    max_running_per_group: int | None = None
    rate: str | None = None
    """Like ``60/m``, see ``rota.core.rates``."""
    rate_per_group: str | None = None
    limits: Sequence[str] = ()
    """The names of limits that the queue shares with others, in order."""
    on_dead: OnDead = "continue"
    transport: bool = False
    """Groups take turns by their last claim, and priority is a floor (section T). Such a queue is ordered, too."""
    partitions: int = 1
    """Into how many lines an engine may split the queue (L12)."""


class NewJob(NamedTuple):
    """A job to enqueue. Its values have been checked and encoded."""

    payload: Any
    stamp: JobOptions
    group: str | None = None
    name: str | None = None
    delay: int | None = None
    run_at: int | None = None
    priority: int = 0
    expires: int | None = None
    key: str | None = None
    unique_for: int | None = None
    on_conflict: OnConflict = "return"
    headers: str | None = None


class NewBatch(NamedTuple):
    """A batch to enqueue (B1)."""

    queue: str
    """The queue of the callback."""
    options: dict[str, Any]
    """The options of its line that are named. They are stored now, because some can change only while it is empty."""
    callback: NewJob
    when: When = "settled"
    name: str | None = None


class Claim(NamedTuple):
    """A job that was handed out, with the right to work on it until ``claim_expires_at``."""

    id: int
    token: int
    """Different for each claim, from the counter of C10. It proves that a settlement belongs to this claim."""
    group: str | None
    name: str | None
    payload: Any
    headers: str | None
    priority: int
    """In a transport, the priority of the group (T2)."""
    attempts: int
    max_attempts: int | None
    releases: int
    run_at: int
    enqueued_at: int
    expires_at: int | None
    worker_id: str
    claimed_at: int
    claim_expires_at: int
    last_error: str | None
    visibility: int
    """Of this claim. ``heartbeat`` without ``extend`` renews the claim for this long."""
    backoff: int


class Settlement(NamedTuple):
    """How the work on a claimed job has ended (Q7)."""

    claim: Claim
    outcome: Outcome
    delay: int | None = None
    """``retry``: always given. ``release``: ``None`` keeps the ready time."""
    error: str | None = None
    result: str | None = None
    pause: PauseScope | None = None
    """``retry`` and ``release``: also pause the group or the queue for ``delay`` (R4)."""


class JobRow(NamedTuple):
    """All that an engine stores of a job, in any state."""

    id: int
    state: State
    group: str | None
    name: str | None
    payload: Any
    headers: str | None
    priority: int
    attempts: int
    max_attempts: int | None
    releases: int
    run_at: int
    enqueued_at: int
    expires_at: int | None
    worker_id: str | None
    claimed_at: int | None
    claim_expires_at: int | None
    visibility: int
    backoff: int
    keep_done: int
    keep_dead: int | None
    key: str | None
    batch: int | None
    last_error: str | None
    failures: str | None
    """A JSON list of the last five failures, oldest first; see ``rota.core.rules.add_failure``."""
    progress: str | None
    """A JSON list of two values; see ``rota.core.rules.write_progress``."""
    result: str | None
    reason: Reason | None
    cause: str | None
    """Of a dead job; see ``rota.core.rules.find_cause``."""
    finished_at: int | None
    """When the job died or was done."""


class ScheduleRow(NamedTuple):
    """A schedule as it is stored (section S)."""

    name: str
    version: int
    """Another one after each change. It is a number of the counter of C10, so it never repeats."""
    queue: str
    definition: str
    """When it fires and which job it enqueues, as a JSON object; see ``rota.core.schedules``."""
    declared: bool
    """Only workers whose code declares this schedule advance it (S4)."""
    created_at: int
    next_at: int
    """The slot at which the schedule stands."""
    paused_at: int | None = None
    reason: str | None = None
    """Why it is paused."""
    last_fire_time: int | None = None
    last_job: int | None = None


class JobFilter(NamedTuple):
    """Which jobs ``jobs``, ``find`` and ``purge`` select. The fields after ``name`` are only for dead letters."""

    state: State | None = None
    group: str | None = None
    name: str | None = None
    reason: Reason | None = None
    cause: str | None = None
    since: int | None = None
    """Those that died then or later."""
    until: int | None = None
    """Those that died before."""
    error: str | None = None
    """A text in the last error or in the cause."""
    last: int | None = None
    """Only jobs up to this id, in any state."""


class ErrorGroupRow(NamedTuple):
    """Dead letters with the same cause (D2)."""

    cause: str
    jobs: int
    """Up to ``rota.core.rules.COUNT_LIMIT``."""
    capped: bool
    """Whether there are more than were counted."""
    first_at: int
    last_at: int
    example: int
    """The id of the job that died last."""
    last_error: str
    """Of that job."""
    minutes: Sequence[int]
    """How many died in each of the last 60 minutes; see ``rota.core.rules.first_minute``."""


class BatchRow(NamedTuple):
    """A batch and how many of its jobs have ended (B3)."""

    id: int
    name: str | None
    queue: str
    when: When
    enqueued_at: int
    total: int
    open: int
    """Pending or processing jobs."""
    dead: int
    callback_queue: str
    callback_id: int | None
    finished_at: int | None
    """When the callback was enqueued or cancelled."""


class GroupRow(NamedTuple):
    """A group that has jobs or a suspension. Its jobs are counted up to ``rota.core.rules.GROUP_COUNT_LIMIT`` (Q14)."""

    name: str
    jobs: int
    running: int
    priority: int
    oldest_at: int | None
    last_claimed_at: int | None
    suspension: Pause | None
    held_back: ExplanationRow | None = None
    """Which limit of the group holds back its next job, see ``rota.core.explain.explain_group_limits``."""


class Pause(NamedTuple):
    """Why and how long no job of a queue or group is handed out (L7). ``until`` ``None``: until it is resumed."""

    since: int
    until: int | None
    reason: str | None


class LimitRow(NamedTuple):
    """A limit of one queue, or one that several queues share, and how much of it is used (R1, R2)."""

    name: str | None
    """``None``: the queue's own."""
    max_running: int | None
    rate: str | None
    running: int
    """How many jobs run under it. 0 if it has no ``max_running``."""
    next_start_at: int | None
    """When its rate allows the next job. This may have passed."""


class ExplainInput(NamedTuple):
    """What ``explain`` needs to say why a job or a group does not run; see ``rota.core.explain.explain``."""

    now: int
    options: QueueOptions
    queue_suspension: Pause | None
    group_suspension: Pause | None
    job: JobRow | None
    """The job in question, or the next job of the group."""
    ahead: JobRow | None
    """The job of the same group that is next, if it is not the job in question."""
    running: tuple[JobRow, ...]
    """Running jobs of the group, at most as many as its limit, or one if there is no limit."""
    limits: Sequence[LimitRow] = ()
    """The limits of the queue."""
    group_starts_at: int | None = None
    """When the rate of the group allows its next job, if that is not now."""
    culprit: JobRow | None = None
    """The job because of whose death the group is paused, if it still exists."""


class ExplanationRow(NamedTuple):
    """Why a job or a group does not run. ``reason`` continues the sentence "It does not run because"."""

    claimable: bool
    reason: str
    since: int | None = None
    until: int | None = None
    jobs: tuple[int, ...] = ()
    """The jobs of its group that have to end or to run first."""
    advice: str | None = None


class StatsRow(NamedTuple):
    """Counts of a queue. A state in ``capped`` was counted only up to ``rota.core.rules.COUNT_LIMIT`` (Q14)."""

    pending: int
    processing: int
    done: int
    dead: int
    ready: int
    """Pending jobs that could run if no other job, limit or suspension held them back (W3)."""
    capped: tuple[State, ...]
    oldest_ready_at: int | None
    next_due_at: int | None
    suspension: Pause | None
    now: int
    limits: Sequence[LimitRow] = ()
    """The limits of the queue."""


class NextDue(NamedTuple):
    """When a queue that has nothing to hand out now may have something again."""

    now: int
    """When this was read. Its difference from ``due_at`` is how long to wait, whatever the caller's clock says."""
    due_at: int | None = None
    """The next instant after now at which a job may become claimable without any call."""
    ends_count: bool = False
    """Whether the end of any job can make another one claimable, because a limit on running jobs holds."""


class RedriveRow(NamedTuple):
    """A dead job that became pending again (D3)."""

    id: int
    """The id that it has now."""
    old_id: int
    group: str | None
    group_paused: bool
    key: str | None = None
    """The key that it had as a dead letter."""
    key_taken: bool = False
    """Whether another job has this key, so that the job goes on without one."""


class NewMetric(NamedTuple):
    """What became of a worker's jobs of one task, or of those of a queue that belong to no task (W2)."""

    queue: str
    name: str | None
    done: int
    failed: int
    retried: int
    duration: int
    """How long the attempts took together."""


class WorkerReport(NamedTuple):
    """What a worker stores every few seconds."""

    worker_id: str
    about: str | None
    """A JSON object with fields of ``rota.WorkerRecord``. ``None``: the worker has ended."""
    queues: Sequence[str]
    """The queues whose ready jobs are to be counted, unless that was done in this minute."""
    tallies: Sequence[NewMetric]


class WorkerRow(NamedTuple):
    """A worker that runs or was lost (W1)."""

    id: str
    started_at: int
    seen_at: int
    about: str


class MemoryRow(NamedTuple):
    """How much memory the server of a store uses, in bytes."""

    used: int
    limit: int
    full_in: int | None
    """The time until the limit, if the memory grows as it did in the last 2 hours. ``None`` if it does not grow."""


class MetricRow(NamedTuple):
    """What became of jobs in one minute (W2)."""

    at: int
    queue: str
    name: str | None
    done: int
    failed: int
    retried: int
    duration: int


class BacklogRow(NamedTuple):
    """How many jobs were ready in one minute, counted up to ``rota.core.rules.COUNT_LIMIT`` (W3)."""

    at: int
    queue: str
    ready: int


class OverviewRow(NamedTuple):
    """How a queue is doing (W5)."""

    name: str
    ready: int
    """Counted up to ``rota.core.rules.COUNT_LIMIT``."""
    running: int
    oldest_ready_at: int | None
    has_dead: bool
    has_paused_groups: bool
    suspension: Pause | None


class SearchRow(NamedTuple):
    """What a search has found in one queue (W6)."""

    queue: str
    job: int | None
    """``None``: a group."""


class AuditRow(NamedTuple):
    """What a person has done (W4)."""

    id: int
    at: int
    who: str
    command: str
    queue: str | None
    outcome: str | None
    ids: str
    """A JSON list of jobs."""
