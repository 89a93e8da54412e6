"""The PostgreSQL implementation of `MonitoringEngine`."""

from __future__ import annotations

import json

from rota.engines.base.operations import StatementRunner, operation, read_operation
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.parameters import JSON, InjectedClock, column_list, to_json
from rota.engines.postgres.queries import decode_pause
from rota.model.rows import AuditRow, MetricRow, OverviewRow, Resolution, WorkerReport, WorkerRow

REPORT = Statement(f"SELECT queue, ready FROM {{schema}}.report(%s, %s, %s, {JSON}, {JSON})")
REGISTERED_AT = Statement("SELECT started_at FROM {schema}.workers WHERE id = %s")
# The outer joins return the time even if there are no rows.
WORKERS = Statement(
    f"""SELECT now, {column_list(WorkerRow._fields)}
    FROM {{schema}}.clock(%s) now LEFT JOIN {{schema}}.workers ON true ORDER BY id"""
)
OVERVIEW = Statement("SELECT * FROM {schema}.clock(%s) now LEFT JOIN {schema}.overview(now, %s) ON true")
SEARCH = Statement("SELECT * FROM {schema}.search_queues(%s, %s, %s)")
CHECKPOINTED = Statement("SELECT * FROM {schema}.list_checkpointed(%s, %s)")

_SELECTED = "resolution = %s AND at >= %s AND at < %s AND queue = coalesce(%s, queue)"
TASK_METRICS = Statement(
    f"""SELECT at, queue, nullif(name, ''), done, failed, retried, duration, histogram::text, NULL
    FROM {{schema}}.task_metrics WHERE {_SELECTED} ORDER BY at, queue, name"""
)
QUEUE_METRICS = Statement(
    f"""SELECT at, queue, NULL, sum(done)::bigint, sum(failed)::bigint, sum(retried)::bigint, sum(duration)::bigint,
        NULL, max(ready)
    FROM (
        SELECT resolution, at, queue, done, failed, retried, duration, NULL AS ready FROM {{schema}}.task_metrics
        UNION ALL
        SELECT resolution, at, queue, 0, 0, 0, 0, ready FROM {{schema}}.ready_samples
    ) combined
    WHERE {_SELECTED} GROUP BY at, queue ORDER BY at, queue"""
)

LOG_ACTION = Statement("SELECT {schema}.log_action(%s, %s, %s, %s, %s, %s)")
AUDIT_LOG = Statement(
    f"""SELECT {column_list(AuditRow._fields)} FROM {{schema}}.audit_log
    WHERE %s::bigint IS NULL OR id < %s ORDER BY id DESC LIMIT %s"""
)


class PostgresMonitoring:
    """The worker reports, metrics and audit log of a store."""

    def __init__(self, executor: StatementRunner, now: InjectedClock) -> None:
        self.executor = executor
        self._now = now

    @operation
    def report(self, report: WorkerReport) -> Steps[dict[str, int]]:
        metrics = to_json([metric._asdict() for metric in report.metrics])
        rows = yield REPORT, (self._now(), report.worker_id, report.about, to_json(list(report.queues)), metrics)
        return dict(rows)

    @read_operation
    def workers(self) -> Steps[tuple[int, list[WorkerRow]]]:
        rows = yield WORKERS, (self._now(),)
        return rows[0][0], [WorkerRow._make(row) for _, *row in rows if row[0] is not None]

    @read_operation
    def registered_at(self, worker_id: str) -> Steps[int | None]:
        rows = yield REGISTERED_AT, (worker_id,)
        return int(rows[0][0]) if rows else None

    @read_operation
    def metrics(
        self, queue: str | None, since: int, until: int, resolution: Resolution, by_task: bool
    ) -> Steps[list[MetricRow]]:
        rows = yield TASK_METRICS if by_task else QUEUE_METRICS, (resolution, since, until, queue)
        return [MetricRow._make([*totals, _decode_histogram(histogram), ready]) for *totals, histogram, ready in rows]

    @read_operation
    def overview(self, ready_limit: int) -> Steps[tuple[int, list[OverviewRow]]]:
        rows = yield OVERVIEW, (self._now(), ready_limit)
        return rows[0][0], [
            OverviewRow._make([name, *summary, decode_pause(pause), retrying])
            for _, name, *summary, pause, retrying in rows
            if name is not None
        ]

    @read_operation
    def search(self, job_id: int | None, name: str | None) -> Steps[list[tuple[str, int | None]]]:
        return list((yield SEARCH, (self._now(), job_id, name)))

    @read_operation
    def checkpointed(self, limit: int, before: int | None) -> Steps[list[tuple[str, int]]]:
        return list((yield CHECKPOINTED, (limit, before)))

    @operation
    def log_action(self, who: str, command: str, queue: str | None, outcome: str | None, ids: str) -> Steps[None]:
        yield LOG_ACTION, (self._now(), who, command, queue, outcome, ids)

    @read_operation
    def audit_log(self, limit: int, before: int | None) -> Steps[list[AuditRow]]:
        rows = yield AUDIT_LOG, (before, before, limit)
        return [AuditRow._make(row) for row in rows]


def _decode_histogram(encoded: str | None) -> dict[int, int]:
    return {} if encoded is None else {int(bucket): count for bucket, count in json.loads(encoded).items()}
