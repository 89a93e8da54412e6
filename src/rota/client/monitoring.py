"""What operators see: snapshots of workers, tallies, backlogs and actions, with times in POSIX seconds (W)."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import islice

from rota.client import arguments
from rota.core import rules, units, validation
from rota.core.models import AuditRow, BacklogRow, MetricRow, OverviewRow, WorkerRow
from rota.core.redaction import masked_text
from rota.core.units import seconds

# An action has at most so many ids.
MOST_IDS = 1_000
_LONGEST_NAME, _LONGEST_COMMAND = 255, 4_000


@dataclass(frozen=True, slots=True)
class RunningJob:
    """A job that a worker ran when it was last seen."""

    id: int
    queue: str
    name: str | None
    since: float
    """When the worker claimed it."""


@dataclass(frozen=True, slots=True)
class WorkerRecord:
    """A worker, as it was when it was last seen (W1)."""

    id: str
    host: str
    version: str
    """Of Rota."""
    process: int
    queues: list[str]
    concurrency: int
    """How many jobs it runs at the same time, in all its queues together."""
    busy: int
    """How many jobs it ran."""
    running: list[RunningJob]
    """Those jobs, the oldest first and at most 20 of them."""
    unknown: list[tuple[str, str | None]]
    """Queues, and the names of their jobs that it keeps giving back because it has no handler for them."""
    started_at: float
    seen_at: float
    lost: bool
    """Whether it has not been seen for more than 30 seconds."""


@dataclass(frozen=True, slots=True)
class MetricPoint:
    """What became of the jobs of a queue, or of one of its tasks, in one minute (W2)."""

    at: float
    """The start of the minute."""
    queue: str
    name: str | None
    """The task, if tallies were asked for by task. ``None``: all jobs, or those that belong to no task."""
    done: int
    failed: int
    """Jobs that died."""
    retried: int
    """Attempts that failed and were not the last one."""
    seconds: float
    """How long the attempts took together."""


@dataclass(frozen=True, slots=True)
class Backlog:
    """How many jobs of a queue were ready in one minute (W3)."""

    at: float
    """The start of the minute."""
    queue: str
    ready: int
    """10,000 means "or more"."""


@dataclass(frozen=True, slots=True)
class SearchResult:
    """What a search has found in one queue (W6)."""

    queue: str
    job: int | None
    """The id of a job. ``None``: the queue has a group of this name."""


@dataclass(frozen=True, slots=True)
class QueueOverview:
    """How a queue is doing (W5)."""

    name: str
    ready: int
    """Pending jobs whose time has come, also behind others of their group. 10,000 means "or more"."""
    running: int
    oldest_ready_age: float | None
    """For how many seconds the oldest ready job has waited."""
    has_dead: bool
    has_paused_groups: bool
    paused: bool
    since: float | None
    """When it was paused."""
    until: float | None
    reason: str | None


@dataclass(frozen=True, slots=True)
class AuditEntry:
    """What a person has done (W4)."""

    id: int
    at: float
    who: str
    command: str
    """The command line that does the same."""
    queue: str | None
    outcome: str | None
    ids: list[int]
    """Jobs that it changed."""


# -- From the rows of an engine ----------------------------------------------------------------------------------------


def worker(row: WorkerRow, now: int) -> WorkerRecord:
    """Return a worker as people see it."""
    # A worker of another version may have added fields.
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
        started_at=seconds(row.started_at),
        seen_at=seconds(row.seen_at),
        lost=now - row.seen_at > rules.LOST_AFTER,
    )


def tally(row: MetricRow) -> MetricPoint:
    """Return a tally as people see it."""
    at, queue, name, done, failed, retried, duration = row
    return MetricPoint(seconds(at), queue, name, done, failed, retried, seconds(duration))


def backlog(row: BacklogRow) -> Backlog:
    """Return a backlog as people see it."""
    return Backlog(seconds(row.at), row.queue, row.ready)


def overview(row: OverviewRow, now: int) -> QueueOverview:
    """Return how a queue is doing, as people see it."""
    suspension, ready_since = row.suspension, row.oldest_ready_at
    return QueueOverview(
        name=row.name,
        ready=row.ready,
        running=row.running,
        oldest_ready_age=None if ready_since is None else seconds(max(now - ready_since, 0)),
        has_dead=row.has_dead,
        has_paused_groups=row.has_paused_groups,
        paused=suspension is not None,
        since=None if suspension is None else seconds(suspension.since),
        until=None if suspension is None else units.optional_seconds(suspension.until),
        reason=None if suspension is None else suspension.reason,
    )


def action(row: AuditRow) -> AuditEntry:
    """Return an action as people see it."""
    return AuditEntry(
        id=row.id,
        at=seconds(row.at),
        who=row.who,
        command=row.command,
        queue=row.queue,
        outcome=row.outcome,
        ids=json.loads(row.ids),
    )


# -- Arguments ---------------------------------------------------------------------------------------------------------


def minutes(value: int) -> int:
    """Return how many minutes to read."""
    return units.integer(value, "minutes", 1, rules.REPORT_RETENTION // rules.MINUTE)


def search_terms(text: str) -> tuple[str, int]:
    """Return the name and the job id for which to search."""
    is_id = text.isascii() and text.isdigit()
    return validation.name(text, "text"), arguments.job_id(int(text)) if is_id else -1


def new_action(
    who: str, command: str, queue: str | None, outcome: str | None, ids: Iterable[int]
) -> tuple[str, str, str | None, str | None, str]:
    """Return what ``log_action`` of an engine takes. Texts that cannot be stored are cleaned, not refused."""
    person = (rules.clean_error(who, "who") or "")[:_LONGEST_NAME]
    line = masked_text((rules.clean_error(command, "command") or "")[:_LONGEST_COMMAND])
    stored = json.dumps([*islice(ids, MOST_IDS)])
    return person, line, validation.optional_name(queue, "queue"), rules.clean_error(outcome, "outcome"), stored
