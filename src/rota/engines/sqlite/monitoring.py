"""What operators see (section W)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from rota.core import rules
from rota.core.models import AuditRow, BacklogRow, MetricRow, OverviewRow, SearchRow, WorkerReport, WorkerRow
from rota.engines.base.calls import only_reads
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite.finding import read_job
from rota.engines.sqlite.keys import find_taken
from rota.engines.sqlite.lines import Handle, is_paused
from rota.engines.sqlite.options import find_line
from rota.engines.sqlite.queries import find_queues, find_ready, read_suspension

if TYPE_CHECKING:
    from rota.engines.sqlite.queue import Runner

SEE_WORKER = Statement(
    """INSERT INTO rota_workers VALUES (?1, ?2, ?2, ?3)
        ON CONFLICT DO UPDATE SET seen_at = excluded.seen_at, about = excluded.about""",
    False,
)
REMOVE_WORKER = Statement("DELETE FROM rota_workers WHERE id = ?", False)
ADD_TALLY = Statement(
    """INSERT INTO rota_tallies VALUES (?, ?, ?, ?, ?, ?, ?)
        ON CONFLICT DO UPDATE SET done = done + excluded.done, failed = failed + excluded.failed,
            retried = retried + excluded.retried, duration = duration + excluded.duration""",
    False,
)
ADD_BACKLOG = Statement("INSERT OR IGNORE INTO rota_backlogs VALUES (?, ?, ?) RETURNING at, queue, ready")
FORGET = tuple(
    Statement(f"DELETE FROM {table} WHERE {at} < ?", False)
    for table, at in (("rota_workers", "seen_at"), ("rota_tallies", "at"), ("rota_backlogs", "at"))
)
WORKERS = Statement(f"SELECT {', '.join(WorkerRow._fields)} FROM rota_workers ORDER BY id")
TALLIES = Statement(
    """SELECT at, queue, nullif(name, ''), done, failed, retried, duration FROM rota_tallies
    WHERE at >= ?1 AND (?2 IS NULL OR queue = ?2) ORDER BY at, queue, name"""
)
TALLIES_OF_QUEUES = Statement(
    """SELECT at, queue, NULL, sum(done), sum(failed), sum(retried), sum(duration) FROM rota_tallies
    WHERE at >= ?1 AND (?2 IS NULL OR queue = ?2) GROUP BY at, queue ORDER BY at, queue"""
)
BACKLOGS = Statement(
    "SELECT at, queue, ready FROM rota_backlogs WHERE at >= ?1 AND (?2 IS NULL OR queue = ?2) ORDER BY at, queue"
)
ADD_ACTION = Statement(
    "INSERT INTO rota_actions (at, who, command, queue, outcome, ids) VALUES (?, ?, ?, ?, ?, ?)", False
)
FORGET_ACTIONS = Statement(
    f"DELETE FROM rota_actions WHERE id <= (SELECT max(id) FROM rota_actions) - {rules.MAX_AUDIT_ENTRIES}", False
)
ACTIONS = Statement(f"SELECT {', '.join(AuditRow._fields)} FROM rota_actions WHERE id < ? ORDER BY id DESC LIMIT ?")


# Running jobs are among the first ones whose state changes by itself, unless very many others are.
LOOK = Statement(
    f"""SELECT
        (SELECT count(*) FROM (SELECT running, token FROM rota_jobs WHERE valid_until IS NOT NULL AND queue = q.id
            ORDER BY valid_until LIMIT {rules.COUNT_LIMIT}) WHERE running AND token IS NOT NULL),
        EXISTS (SELECT 1 FROM rota_ended_jobs WHERE queue = q.id AND state = 'dead'),
        EXISTS (SELECT 1 FROM rota_groups INDEXED BY rota_groups_paused WHERE queue = q.id AND {is_paused("?2")}),
        paused_at, paused_until, suspension_reason
    FROM rota_queues AS q WHERE id = ?1"""
)
# A group without a row may have dead jobs.
FIND_GROUP = Statement(
    f"""SELECT 1 FROM rota_groups AS g WHERE queue = ?1 AND name = ?2
        AND ({is_paused("?3")} OR EXISTS (SELECT 1 FROM rota_jobs WHERE group_number = g.id))
    UNION ALL SELECT 1 FROM rota_ended_jobs WHERE cause IS NOT NULL AND queue = ?1 AND group_name = ?2 LIMIT 1"""
)
_NEWEST = 2**63 - 1


class SqliteWatching:
    """``rota.engines.protocol.MonitoringEngine`` in a database file."""

    def __init__(self, runner: Runner, wake_nobody: Callable[[], None]) -> None:
        self._runner = runner
        self._wake_nobody = wake_nobody

    def report(self, report: WorkerReport) -> list[BacklogRow]:
        # Counted first, because other writes wait for the transaction.
        backlogs = self._runner.read(_count_backlogs, report.queues)
        counted = self._runner.write(_report, report, backlogs)
        # Otherwise, all workers would look for jobs when one of them reports.
        self._wake_nobody()
        return counted

    @only_reads
    def workers(self) -> tuple[int, list[WorkerRow]]:
        return self._runner.read(_list_workers)

    @only_reads
    def tallies(self, queue: str | None, minutes: int, by_task: bool) -> list[MetricRow]:
        return self._runner.read(_find_tallies, queue, minutes, by_task)

    @only_reads
    def backlogs(self, queue: str | None, minutes: int) -> list[BacklogRow]:
        return self._runner.read(_find_backlogs, queue, minutes)

    @only_reads
    def overview(self) -> tuple[int, list[OverviewRow]]:
        return self._runner.read(_look_at_queues)

    def memory(self) -> None:
        """Return nothing, because no server has a limit for the jobs."""

    @only_reads
    def search(self, text: str, job_id: int) -> list[SearchRow]:
        return self._runner.read(_search, text, job_id)

    def log_action(self, who: str, command: str, queue: str | None, outcome: str | None, ids: str) -> None:
        self._runner.write(_log_action, who, command, queue, outcome, ids)

    @only_reads
    def audit_log(self, limit: int, before: int | None) -> list[AuditRow]:
        return self._runner.read(_list_actions, limit, before)


def _count_backlogs(now: int, queues: Sequence[str]) -> Steps[list[BacklogRow]]:
    """Count the ready jobs of the queues for which no worker has done so in this minute."""
    minute = rules.minute_of(now)
    known = {queue for _, queue, _ in (yield BACKLOGS, (minute, None))}
    counted = []
    for queue in queues:
        if queue not in known:
            line = yield from find_line(Handle(queue, {}))
            ready = 0 if line is None else (yield from find_ready(now, line))[0]
            counted.append(BacklogRow(minute, queue, ready))
    return counted


def _report(now: int, report: WorkerReport, backlogs: Sequence[BacklogRow]) -> Steps[list[BacklogRow]]:
    if report.about is None:
        yield REMOVE_WORKER, (report.worker_id,)
    else:
        yield SEE_WORKER, (report.worker_id, now, report.about)
    for queue, name, *counts in report.tallies:
        yield ADD_TALLY, (rules.minute_of(now), queue, name or "", *counts)
    counted = []
    for backlog in backlogs:
        # Another worker may have counted meanwhile.
        counted += [BacklogRow._make(row) for row in (yield ADD_BACKLOG, backlog)]
    for statement in FORGET:
        yield statement, (now - rules.REPORT_RETENTION,)
    return counted


def _list_workers(now: int) -> Steps[tuple[int, list[WorkerRow]]]:
    return now, [WorkerRow._make(row) for row in (yield WORKERS, ())]


def _find_tallies(now: int, queue: str | None, minutes: int, by_task: bool) -> Steps[list[MetricRow]]:
    rows = yield TALLIES if by_task else TALLIES_OF_QUEUES, (rules.first_minute(now, minutes), queue)
    return [MetricRow._make(row) for row in rows]


def _find_backlogs(now: int, queue: str | None, minutes: int) -> Steps[list[BacklogRow]]:
    return [BacklogRow._make(row) for row in (yield BACKLOGS, (rules.first_minute(now, minutes), queue))]


def _look_at_queues(now: int) -> Steps[tuple[int, list[OverviewRow]]]:
    rows = []
    for name in (yield from find_queues(now)):
        line = yield from find_line(Handle(name, {}))
        assert line is not None
        ready, oldest_ready_at = yield from find_ready(now, line)
        ((running, has_dead, has_groups, *suspension),) = yield LOOK, (line.queue, now)
        paused = read_suspension(now, *suspension)
        rows.append(OverviewRow(name, ready, running, oldest_ready_at, bool(has_dead), bool(has_groups), paused))
    return now, rows


def _search(now: int, text: str, job_id: int) -> Steps[list[SearchRow]]:
    found = []
    for name in (yield from find_queues(now)):
        line = yield from find_line(Handle(name, {}))
        assert line is not None
        taken = yield from find_taken(now, line, text)
        jobs = []
        for id in {job_id, job_id if taken is None else taken[0]}:
            if (yield from read_job(line, id)):
                jobs.append(id)
        found += [SearchRow(name, id) for id in sorted(jobs)]
        if (yield FIND_GROUP, (line.queue, text, now)):
            found.append(SearchRow(name, None))
    return found


def _log_action(now: int, *action: str | None) -> Steps[None]:
    yield ADD_ACTION, (now, *action)
    yield FORGET_ACTIONS, ()


def _list_actions(now: int, limit: int, before: int | None) -> Steps[list[AuditRow]]:
    return [AuditRow._make(row) for row in (yield ACTIONS, (_NEWEST if before is None else before, limit))]
