"""The read-only snapshots that the API returns.

Instants are POSIX seconds, durations are seconds, and payloads are decoded.
"""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

from rota.client.options import JobSpec
from rota.core import checkpoints, explain, metrics, rules, tracebacks
from rota.core.codecs import JSON, Codec, decode_headers, decode_payload, from_text, headers_error
from rota.core.models import (
    AuditRow,
    BatchRow,
    ErrorGroupRow,
    ExplainInput,
    GroupRow,
    JobRow,
    LimitRow,
    MetricRow,
    OverviewRow,
    Reason,
    RedriveRow,
    ScheduleRow,
    State,
    StatsRow,
    When,
    WorkerRow,
)
from rota.core.schedules import Missed, Overlap, read_spec
from rota.core.units import optional_seconds, seconds

_SCHEDULE_GRACE_SECONDS = 60


@dataclass(frozen=True, slots=True)
class Failure:
    """A failed attempt."""

    at: float
    worker_id: str
    seconds: float
    """The attempt's duration."""
    error: str


class Progress(NamedTuple):
    """The progress reported by a job."""

    done: float
    """Fraction completed, from 0 to 1."""
    text: str


@dataclass(frozen=True, slots=True)
class JobRecord:
    """A snapshot of a job in any state. `Queue.enqueue` describes the options."""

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
    """The ID of the job's batch."""
    last_error: str | None
    failures: list[Failure]
    """The five most recent failed attempts, oldest first."""
    progress: Progress | None
    """The latest progress report, which may come from an earlier attempt."""
    result: Any
    reason: Reason | None
    """Why the job was dead-lettered."""
    cause: str | None
    """The `ErrorGroup.cause` of a dead letter."""
    died_at: float | None
    done_at: float | None
    worker_lost: bool = False
    """Whether the job was dead-lettered because its worker crashed or stalled during the last attempt."""

    @property
    def parent(self) -> tuple[str, int] | None:
        """The queue and ID of the workflow that gathers this job."""
        parent = checkpoints.parent_of(self.headers)
        return None if parent is None else (parent.queue, parent.id)


@dataclass(frozen=True, slots=True)
class JobPage:
    """A page of jobs."""

    jobs: list[JobRecord]
    next: int | None
    """The `after` cursor for the next page, or `None` on the last page."""


@dataclass(frozen=True, slots=True)
class Group:
    """A group that has jobs or is paused."""

    name: str
    jobs: int
    """Pending and running jobs, capped at 1,000."""
    running: int
    priority: int
    oldest_at: float | None
    """When the oldest job was enqueued."""
    last_claimed_at: float | None
    paused: bool
    since: float | None
    """When the group was paused."""
    reason: str | None
    """Why the group is paused, or which limit is blocking it."""
    until: float | None
    """When the pause or rate limit ends."""


@dataclass(frozen=True, slots=True)
class QueueStats:
    """The number of jobs stored in a queue. Each count is capped at 10,000."""

    pending: int
    processing: int
    done: int
    """Successful jobs still retained by `keep_done`. For throughput, see `Store.metrics`."""
    dead: int
    capped: tuple[State, ...]
    """The states whose counts were capped."""
    ready: int
    """Pending jobs that are due, including those blocked by their group, a limit or a pause."""
    oldest_ready_age: float | None
    """How long the oldest ready job has been waiting."""
    next_due_at: float | None
    """When the next delay, lease or pause ends."""
    paused: bool
    reason: str | None
    """Why the queue is paused, or which limit is blocking it."""
    until: float | None
    """When the pause or rate limit ends."""
    retrying: int = 0
    """Pending jobs that are waiting for a retry."""


@dataclass(frozen=True, slots=True)
class QueueOverview:
    """A summary of a queue's health. Counts are capped at 10,000."""

    name: str
    ready: int
    """Pending jobs that are due, including those blocked by their group, a limit or a pause."""
    ready_capped: bool
    """Whether `ready` is a lower bound. Counting stops sooner, but not below 500, if many queues have a backlog."""
    running: int
    oldest_ready_age: float | None
    """How long the oldest ready job has been waiting."""
    has_dead: bool
    has_paused_groups: bool
    paused: bool
    since: float | None
    """When the queue was paused. `until` and `reason` describe the same pause."""
    until: float | None
    reason: str | None
    retrying: int = 0
    """Pending jobs that are waiting for a retry."""


@dataclass(frozen=True, slots=True)
class Explanation:
    """Why a job is not running."""

    claimable: bool
    """Whether the job is only waiting for a worker."""
    reason: str
    """Completes the sentence "It is not running because"."""
    since: float | None
    until: float | None
    jobs: tuple[int, ...]
    """IDs of the jobs that are blocking it."""
    advice: str | None


@dataclass(frozen=True, slots=True)
class ChildCounts:
    """The progress of the children that a workflow gathers."""

    done: int
    failed: int
    """Children that are dead, or were cancelled or purged."""
    unfinished: int
    batches: tuple[tuple[str, int], ...]
    """The queue and ID of each batch that they belong to."""


@dataclass(frozen=True, slots=True)
class StreamEntry:
    """A value that a job has emitted."""

    id: int
    """Increases with each entry, with gaps. Pass it as `after` to resume."""
    run: int
    """Increases when the job runs again. After a retry, discard what the earlier runs emitted."""
    value: Any


@dataclass(frozen=True, slots=True)
class Step:
    """A step, loop, wait or cancellation request in a workflow's timeline."""

    kind: Literal["step", "loop", "sleep", "signal", "gather", "cancellation"]
    name: str
    state: Literal["done", "in progress", "waiting", "timed out", "failed", "cancelled"]
    at: float
    """When it finished. Otherwise when the wait began, or when the loop finished its latest round."""
    value: Any = None
    """The return value, cursor, signal or list of children's results, as plain JSON data."""
    until: float | None = None
    """The deadline of a wait that is not over."""
    children: ChildCounts | None = None
    error: str | None = None
    """The exception that a step or loop failed with, such as `"Declined: no funds"`."""


@dataclass(frozen=True, slots=True)
class ErrorGroup:
    """Jobs that failed with the same kind of error at the same location."""

    cause: str
    """The group's fingerprint, for `DeadLetterFilter(cause=…)`."""
    error: str
    """The exception type, or else the message with its variable parts removed."""
    location: str | None
    """The innermost frame in application code, such as `deliver, shop/mail.py:41`."""
    message: str
    """The most recent error message."""
    count: int
    capped: bool
    """Whether `count` and `minutes` are lower bounds. Counting stops at 10,000 dead or 1,000 retrying jobs."""
    first_at: float
    last_at: float
    example: int
    """The ID of the job that failed most recently."""
    minutes: list[int]
    """Failures per minute over the last hour: 60 counts, ending with the current minute."""
    retrying: bool = False
    """Whether the jobs are being retried rather than dead."""


@dataclass(frozen=True, slots=True)
class RedriveResult:
    """The outcome of a redrive or its dry run."""

    ids: list[int]
    """The requeued jobs' current IDs."""
    count: int
    paused_groups: list[str]
    """Groups that must be resumed before their requeued jobs can run."""
    keys_taken: int
    """How many jobs lost their unique key because another job holds it."""


@dataclass(frozen=True, slots=True)
class BatchStats:
    """A batch's progress."""

    total: int
    open: int
    """Pending and running jobs."""
    dead: int
    done: int
    """All other jobs, including cancelled and purged ones."""
    when: When
    """The condition for enqueueing the callback."""
    enqueued_at: float
    finished_at: float | None
    """When the callback was enqueued or cancelled."""
    callback: int | None
    """The callback's job ID, once it is enqueued."""
    callback_queue: str


@dataclass(frozen=True, slots=True)
class Limit:
    """A shared limit and its current usage."""

    name: str
    max_running: int | None
    rate: str | None
    """For example `500/m`."""
    running: int
    """Jobs running under this limit. Always 0 without `max_running`."""
    next_start_at: float | None
    """When the rate allows the next job to start."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """A stored schedule. `Schedules.put` describes the options."""

    name: str
    when: str | float
    """A cron expression, or an interval in seconds."""
    item: JobSpec[Any]
    tz: str
    missed: Missed
    within: float | None
    overlap: Overlap
    jitter: float
    declared: bool
    """Whether it comes from `app.schedule()`, so that only workers running that code fire it."""
    created_at: float
    next_at: float
    """The next fire time. It can be in the past if no worker is running."""
    paused: bool
    reason: str | None
    """Why the schedule is paused."""
    last_fire_time: float | None
    last_job: int | None
    """The ID of the most recently enqueued job."""


@dataclass(frozen=True, slots=True)
class RunningJob:
    """A job that a worker was running at its last report."""

    id: int
    queue: str
    name: str | None
    since: float
    """When the job was claimed."""


@dataclass(frozen=True, slots=True)
class WorkerRecord:
    """A worker as of its last report."""

    id: str
    host: str
    version: str
    """The worker's Rota version."""
    process: int
    """The process ID."""
    queues: list[str]
    concurrency: int
    """Total capacity across its queues."""
    busy: int
    """The number of running jobs."""
    running: list[RunningJob]
    """Up to 20 running jobs, oldest first."""
    unknown: list[tuple[str, str | None]]
    """`(queue, task name)` of jobs that it keeps releasing because it has no handler for them."""
    unreadable: list[tuple[str, str | None]]
    """Likewise, jobs whose payload does not fit its version of the task or codec."""
    conflicts: dict[str, str]
    """The queues that it does not serve because their options cannot be stored, with the reason and the fix."""
    started_at: float
    seen_at: float
    lost: bool
    """Whether it has been silent for more than 30 seconds."""


@dataclass(frozen=True, slots=True)
class MetricPoint:
    """Job outcomes for a queue or task during one interval."""

    at: float
    """The start of the interval."""
    queue: str
    name: str | None
    """The task name. `None` stands for the whole queue or, with `by_task`, for jobs without a name."""
    done: int
    failed: int
    """Jobs that were dead-lettered."""
    retried: int
    """Failed attempts that led to a retry."""
    seconds: float
    """The total duration of all attempts."""
    ready: int | None = None
    """The peak sampled backlog, capped at 10,000. Only in a queue's time series, and only while a worker runs."""
    p50: float | None = None
    """The median attempt duration, estimated from a histogram. Only in a task's time series and in totals."""
    p95: float | None = None
    """The 95th percentile, available along with `p50`."""

    @property
    def attempts(self) -> int:
        """The number of finished attempts."""
        return self.done + self.failed + self.retried

    @property
    def failure_rate(self) -> float:
        """The fraction of attempts that failed, or 0 if there were none."""
        return (self.failed + self.retried) / self.attempts if self.attempts else 0.0


@dataclass(frozen=True, slots=True)
class SearchResult:
    """A match found by `Store.search`."""

    queue: str
    job: int | None
    """The job ID, or `None` if the match is a group."""


@dataclass(frozen=True, slots=True)
class AuditEntry:
    """An administrative change recorded in the audit log."""

    id: int
    at: float
    who: str
    command: str
    """The equivalent command line."""
    queue: str | None
    outcome: str | None
    ids: list[int]
    """The affected job IDs."""


def count_old_failures(job: JobRecord) -> int:
    """Count the entries of `job.failures` that predate the last redrive or checkpoint, which reset its attempts."""
    failed_attempts = job.attempts - 1 if job.state in ("processing", "done") else job.attempts
    return max(len(job.failures) - failed_attempts, 0)


def is_late(schedule: Schedule, now: float) -> bool:
    """Return whether a schedule is overdue, which means that no worker is firing it."""
    return not schedule.paused and schedule.next_at + _SCHEDULE_GRACE_SECONDS < now


# Conversion from engine rows


def job_record(row: JobRow, queue: str, codec: Codec, result_codec: Codec) -> JobRecord:
    progress = rules.read_progress(row.progress)
    return JobRecord(
        id=row.id,
        queue=queue,
        state=row.state,
        group=row.group,
        name=row.name,
        payload=headers_error(row.headers) or decode_payload(codec, row.payload),
        headers=decode_headers(row.headers),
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
        unique_key=row.unique_key,
        batch=row.batch,
        last_error=row.last_error,
        failures=[_failure(failure) for failure in rules.read_failures(row.failures)],
        progress=None if progress is None else Progress(*progress),
        result=None if row.result is None else decode_payload(result_codec, row.result),
        reason=row.reason,
        cause=row.cause,
        died_at=optional_seconds(row.finished_at) if row.state == "dead" else None,
        done_at=optional_seconds(row.finished_at) if row.state == "done" else None,
        worker_lost=rules.is_worker_lost(row),
    )


def _failure(stored: dict[str, Any]) -> Failure:
    return Failure(
        at=seconds(stored["at"]),
        worker_id=stored["worker_id"],
        seconds=seconds(stored["duration"]),
        error=stored["error"],
    )


def schedule(row: ScheduleRow, codec: Codec) -> Schedule:
    spec = read_spec(row)
    job, options = spec.job, spec.job.options
    return Schedule(
        name=row.name,
        when=spec.when if isinstance(spec.when, str) else seconds(spec.when),
        item=JobSpec(
            decode_payload(codec, job.payload),
            queue=row.queue,
            group=job.group,
            name=job.name,
            delay=optional_seconds(job.delay),
            priority=job.priority,
            expires=optional_seconds(job.expires),
            max_attempts=options.max_attempts or math.inf,
            visibility=seconds(options.visibility),
            backoff=seconds(options.backoff),
            keep_done=seconds(options.keep_done),
            keep_dead=optional_seconds(options.keep_dead),
            unique_key=job.unique_key,
            unique_for=optional_seconds(job.unique_for),
            headers=decode_headers(job.headers),
        ),
        tz=spec.tz,
        missed=spec.missed,
        within=optional_seconds(spec.within),
        overlap=spec.overlap,
        jitter=seconds(spec.jitter),
        declared=row.declared,
        created_at=seconds(row.created_at),
        next_at=seconds(row.next_at),
        paused=row.paused_at is not None,
        reason=row.reason,
        last_fire_time=optional_seconds(row.last_fire_time),
        last_job=row.last_job,
    )


def group(row: GroupRow) -> Group:
    blocker = row.pause or row.limited_by
    return Group(
        name=row.name,
        jobs=row.jobs,
        running=row.running,
        priority=row.priority,
        oldest_at=optional_seconds(row.oldest_at),
        last_claimed_at=optional_seconds(row.last_claimed_at),
        paused=row.pause is not None,
        since=None if row.pause is None else seconds(row.pause.since),
        reason=None if blocker is None else blocker.reason,
        until=None if blocker is None else optional_seconds(blocker.until),
    )


def queue_stats(row: StatsRow) -> QueueStats:
    blocker = row.pause or explain.explain_limits(row.limits, row.now)
    ready_since = row.oldest_ready_at
    return QueueStats(
        pending=row.pending,
        processing=row.processing,
        done=row.done,
        dead=row.dead,
        capped=row.capped,
        ready=row.ready,
        retrying=row.retrying,
        oldest_ready_age=None if ready_since is None else seconds(max(row.now - ready_since, 0)),
        next_due_at=optional_seconds(row.next_due_at),
        paused=row.pause is not None,
        reason=None if blocker is None else blocker.reason,
        until=None if blocker is None else optional_seconds(blocker.until),
    )


def batch_stats(row: BatchRow) -> BatchStats:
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
    return Limit(row.name or "", row.max_running, row.rate, row.running, optional_seconds(row.next_start_at))


def explanation(explain_input: ExplainInput) -> Explanation:
    row = explain.explain(explain_input)
    return Explanation(
        claimable=row.claimable,
        reason=row.reason,
        since=optional_seconds(row.since),
        until=optional_seconds(row.until),
        jobs=row.jobs,
        advice=row.advice,
    )


def error_group(row: ErrorGroupRow, *, retrying: bool = False) -> ErrorGroup:
    error, location = tracebacks.parse_cause(row.cause)
    return ErrorGroup(
        cause=row.cause,
        error=error,
        location=location,
        message=tracebacks.error_message(row.last_error),
        count=row.jobs,
        capped=row.capped,
        first_at=seconds(row.first_at),
        last_at=seconds(row.last_at),
        example=row.example,
        minutes=list(row.minutes),
        retrying=retrying,
    )


def worker(row: WorkerRow, now: int) -> WorkerRecord:
    # Pick known fields, since a newer worker may report more.
    about = json.loads(row.about)
    return WorkerRecord(
        id=row.id,
        host=about["host"],
        version=about["version"],
        process=about["process"],
        queues=about["queues"],
        concurrency=about["concurrency"],
        busy=about["busy"],
        running=[RunningJob(id, queue, name, seconds(since)) for id, queue, name, since in about["running"]],
        unknown=[(queue, name) for queue, name in about.get("unknown", ())],
        unreadable=[(queue, name) for queue, name in about.get("unreadable", ())],
        conflicts=dict(about.get("conflicts", ())),
        started_at=seconds(row.started_at),
        seen_at=seconds(row.seen_at),
        lost=now - row.seen_at > rules.LOST_AFTER,
    )


def overview(row: OverviewRow, now: int, ready_limit: int) -> QueueOverview:
    pause, ready_since = row.pause, row.oldest_ready_at
    return QueueOverview(
        name=row.name,
        ready=row.ready,
        ready_capped=row.ready in (ready_limit, rules.COUNT_LIMIT),
        retrying=row.retrying,
        running=row.running,
        oldest_ready_age=None if ready_since is None else seconds(max(now - ready_since, 0)),
        has_dead=row.has_dead,
        has_paused_groups=row.has_paused_groups,
        paused=pause is not None,
        since=None if pause is None else seconds(pause.since),
        until=None if pause is None else optional_seconds(pause.until),
        reason=None if pause is None else pause.reason,
    )


def audit_entry(row: AuditRow) -> AuditEntry:
    ids = from_text(JSON, row.ids)
    return AuditEntry(
        id=row.id,
        at=seconds(row.at),
        who=row.who,
        command=row.command,
        queue=row.queue,
        outcome=row.outcome,
        ids=[id for id in ids if isinstance(id, int)] if isinstance(ids, list) else [],
    )


def metric_point(row: MetricRow) -> MetricPoint:
    return MetricPoint(
        at=seconds(row.at),
        queue=row.queue,
        name=row.name,
        done=row.done,
        failed=row.failed,
        retried=row.retried,
        seconds=seconds(row.duration),
        ready=row.ready,
        p50=optional_seconds(metrics.quantile(row.histogram, 0.5)),
        p95=optional_seconds(metrics.quantile(row.histogram, 0.95)),
    )


def redrive_result(rows: Sequence[RedriveRow]) -> RedriveResult:
    keyed = [row for row in rows if row.unique_key is not None or row.key_taken]
    # Each free key goes to one job only, which a dry run's rows do not reflect.
    kept_keys = {row.unique_key for row in keyed if not row.key_taken}
    return RedriveResult(
        ids=[row.id for row in rows],
        count=len(rows),
        paused_groups=sorted({row.group for row in rows if row.group is not None and row.group_paused}),
        keys_taken=len(keyed) - len(kept_keys),
    )
