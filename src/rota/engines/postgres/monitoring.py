"""What operators see (section W)."""

from __future__ import annotations

from rota.core import rules
from rota.core.models import AuditRow, BacklogRow, MetricRow, OverviewRow, SearchRow, WorkerReport, WorkerRow
from rota.engines.base.operations import operation, read_operation
from rota.engines.base.server import ServerPart
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.arrays import numbers, texts
from rota.engines.postgres.queries import read_suspension

REPORT = Statement(f"SELECT at, queue, ready FROM {{schema}}.report({', '.join(['%s'] * 10)})")
WORKERS = Statement(
    f"""SELECT now, {", ".join(WorkerRow._fields)} FROM (SELECT {{schema}}.clock(%s) AS now) AS c
    LEFT JOIN {{schema}}.workers ON true ORDER BY id"""
)
_RECENT = f"""at >= {{schema}}.clock(%s) / {rules.MINUTE} * {rules.MINUTE} - %s AND queue = coalesce(%s, queue)"""
TALLIES = Statement(
    f"""SELECT at, queue, nullif(name, ''), done, failed, retried, duration FROM {{schema}}.tallies WHERE {_RECENT}
    ORDER BY at, queue, name"""
)
TALLIES_OF_QUEUES = Statement(
    f"""SELECT at, queue, NULL, sum(done)::bigint, sum(failed)::bigint, sum(retried)::bigint, sum(duration)::bigint
    FROM {{schema}}.tallies WHERE {_RECENT} GROUP BY at, queue ORDER BY at, queue"""
)
BACKLOGS = Statement(f"SELECT at, queue, ready FROM {{schema}}.backlogs WHERE {_RECENT} ORDER BY at, queue")
OVERVIEW = Statement(
    """SELECT now, o.* FROM (SELECT {schema}.clock(%s) AS now) AS c
    LEFT JOIN LATERAL {schema}.overview(now, %s) AS o ON true"""
)
SEARCH = Statement("SELECT * FROM {schema}.search(%s, %s, %s)")
LOG_ACTION = Statement("SELECT {schema}.log_action(%s, %s, %s, %s, %s, %s)")
ACTIONS = Statement(
    f"SELECT {', '.join(AuditRow._fields)} FROM {{schema}}.actions WHERE id < %s ORDER BY id DESC LIMIT %s"
)
_NEWEST = 2**63 - 1


class PostgresWatching(ServerPart):
    """``rota.engines.protocol.MonitoringEngine`` of one schema."""

    @operation
    def report(self, report: WorkerReport) -> Steps[list[BacklogRow]]:
        queues, names, *counts = zip(*report.tallies, strict=True) if report.tallies else [()] * 6
        rows = yield (
            REPORT,
            (
                self._now(),
                report.worker_id,
                report.about,
                texts(report.queues),
                texts(queues),
                texts([name or "" for name in names]),
                *map(numbers, counts),
            ),
        )
        return [BacklogRow._make(row) for row in rows]

    @read_operation
    def workers(self) -> Steps[tuple[int, list[WorkerRow]]]:
        rows = yield WORKERS, (self._now(),)
        return rows[0][0], [WorkerRow._make(row) for _, *row in rows if row[0] is not None]

    @read_operation
    def tallies(self, queue: str | None, minutes: int, by_task: bool) -> Steps[list[MetricRow]]:
        rows = yield TALLIES if by_task else TALLIES_OF_QUEUES, self._recent(queue, minutes)
        return [MetricRow._make(row) for row in rows]

    @read_operation
    def backlogs(self, queue: str | None, minutes: int) -> Steps[list[BacklogRow]]:
        return [BacklogRow._make(row) for row in (yield BACKLOGS, self._recent(queue, minutes))]

    def _recent(self, queue: str | None, minutes: int) -> tuple[int | None, int, str | None]:
        """Return the values for the condition ``_RECENT``."""
        return self._now(), (minutes - 1) * rules.MINUTE, queue

    @read_operation
    def overview(self) -> Steps[tuple[int, list[OverviewRow]]]:
        rows = yield OVERVIEW, (self._now(), rules.COUNT_LIMIT)
        found = [OverviewRow._make([*row[1:7], read_suspension(row[7:])]) for row in rows if row[1] is not None]
        return rows[0][0], found

    def memory(self) -> None:
        """Return nothing, because no server has a limit for the jobs."""

    @read_operation
    def search(self, text: str, job_id: int) -> Steps[list[SearchRow]]:
        return [SearchRow._make(row) for row in (yield SEARCH, (self._now(), text, job_id))]

    @operation
    def log_action(self, who: str, command: str, queue: str | None, outcome: str | None, ids: str) -> Steps[None]:
        yield LOG_ACTION, (self._now(), who, command, queue, outcome, ids)

    @read_operation
    def audit_log(self, limit: int, before: int | None) -> Steps[list[AuditRow]]:
        rows = yield ACTIONS, (_NEWEST if before is None else before, limit)
        return [AuditRow._make(row) for row in rows]
