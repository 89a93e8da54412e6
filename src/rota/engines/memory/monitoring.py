"""Worker reports, metrics and the audit log."""

from __future__ import annotations

import heapq

from rota.engines.memory import queries
from rota.engines.memory.connection import Connection
from rota.engines.memory.state import MetricInterval, QueueState, StoreState
from rota.model import metrics, rules
from rota.model.rows import AuditRow, MetricRow, NewMetric, OverviewRow, Resolution, RowFilter, WorkerReport, WorkerRow


class MemoryMonitoring:
    """The in-memory `MonitoringEngine`."""

    def __init__(self, connection: Connection) -> None:
        self._run = connection.run

    def report(self, report: WorkerReport) -> dict[str, int]:
        return self._run(_report, report)

    def workers(self) -> tuple[int, list[WorkerRow]]:
        return self._run(lambda store: (store.now, sorted(store.workers.values())))

    def registered_at(self, worker_id: str) -> int | None:
        worker = self._run(lambda store: store.workers.get(worker_id))
        return None if worker is None else worker.started_at

    def metrics(
        self, queue: str | None, since: int, until: int, resolution: Resolution, by_task: bool
    ) -> list[MetricRow]:
        return self._run(_read_metrics, queue, since, until, resolution, by_task)

    def overview(self, ready_limit: int) -> tuple[int, list[OverviewRow]]:
        return self._run(lambda store: (store.now, [_summarize(store, queue) for queue in store.queues_in_use()]))

    def search(self, job_id: int | None, name: str | None) -> list[tuple[str, int | None]]:
        return self._run(_search, job_id, name)

    def checkpointed(self, limit: int, before: int | None) -> list[tuple[str, int]]:
        return self._run(_checkpointed, limit, before)

    def log_action(self, who: str, command: str, queue: str | None, outcome: str | None, ids: str) -> None:
        def append(store: StoreState) -> None:
            entry_id = store.audit_log[-1].id + 1 if store.audit_log else 1
            store.audit_log.append(AuditRow(entry_id, store.now, who, command, queue, outcome, ids))

        self._run(append)

    def audit_log(self, limit: int, before: int | None) -> list[AuditRow]:
        entries = self._run(lambda store: list(store.audit_log))
        return [entry for entry in reversed(entries) if before is None or entry.id < before][:limit]


def _report(store: StoreState, report: WorkerReport) -> dict[str, int]:
    previous = store.workers.pop(report.worker_id, None)
    if report.about is not None:
        started_at = previous.started_at if previous else store.now
        store.workers[report.worker_id] = WorkerRow(report.worker_id, started_at, store.now, report.about)

    minute = _current_interval(store, "minute")
    samples = {
        name: min(len(store.queue(name).backlog), rules.COUNT_LIMIT)
        for name in report.queues
        if name not in minute.ready
    }
    for resolution in metrics.INTERVALS:
        interval = _current_interval(store, resolution)
        for metric in report.metrics:
            _add_metric(interval, metric)
        for name, ready in samples.items():
            interval.ready[name] = max(ready, interval.ready.get(name, 0))
    _prune(store)
    return samples


def _current_interval(store: StoreState, resolution: Resolution) -> MetricInterval:
    return store.metrics.setdefault((resolution, metrics.interval_start(store.now, resolution)), MetricInterval())


def _add_metric(interval: MetricInterval, metric: NewMetric) -> None:
    key = metric.queue, metric.name or ""
    total = interval.tasks.get(key) or NewMetric(metric.queue, metric.name, 0, 0, 0, 0)
    interval.tasks[key] = total._replace(
        done=total.done + metric.done,
        failed=total.failed + metric.failed,
        retried=total.retried + metric.retried,
        duration=total.duration + metric.duration,
        histogram=metrics.merge_histograms(total.histogram, metric.histogram),
    )


def _prune(store: StoreState) -> None:
    for worker in list(store.workers.values()):
        if worker.seen_at < store.now - rules.REPORT_RETENTION:
            del store.workers[worker.id]
    for resolution, at in list(store.metrics):
        if at < store.now - metrics.RETENTION[resolution]:
            del store.metrics[resolution, at]


def _read_metrics(
    store: StoreState, queue: str | None, since: int, until: int, resolution: Resolution, by_task: bool
) -> list[MetricRow]:
    rows: list[MetricRow] = []
    for (interval_resolution, at), interval in sorted(store.metrics.items()):
        if interval_resolution == resolution and since <= at < until:
            rows += [MetricRow(at, *total) for _, total in sorted(interval.tasks.items())]
            if not by_task:
                rows += [MetricRow(at, name, None, 0, 0, 0, 0, ready=ready) for name, ready in interval.ready.items()]
    rows = [row for row in rows if queue in (None, row.queue)]
    return rows if by_task else metrics.sum_by_queue(rows)


def _summarize(store: StoreState, queue: QueueState) -> OverviewRow:
    return rules.summarize(queue.name, queries.stats(store, queue))


def _checkpointed(store: StoreState, limit: int, before: int | None) -> list[tuple[str, int]]:
    jobs = (
        (queue.name, job_id)
        for queue in store.queues_in_use()
        for job_id, names in queue.checkpoints.items()
        if min(names) < rules.OUTPUT_PREFIX
    )
    return heapq.nlargest(limit, (job for job in jobs if before is None or job[1] < before), key=lambda job: job[1])


def _search(store: StoreState, job_id: int | None, name: str | None) -> list[tuple[str, int | None]]:
    matches: list[tuple[str, int | None]] = []
    for queue in store.queues_in_use():
        if job_id in queue.jobs:
            matches.append((queue.name, job_id))
        if name is None:
            continue
        if holder := queue.key_holder(name):
            matches.append((queue.name, holder))
        dead, _ = queries.list_jobs(store, queue, RowFilter("dead", group=name), 1, None, newest_first=True)
        if dead or name in queue.groups or name in queue.pauses:
            matches.append((queue.name, None))
    return matches
