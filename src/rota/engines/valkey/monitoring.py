"""What operators see (section W)."""

from __future__ import annotations

import json
from struct import Struct
from typing import Any

from rota.core import rules
from rota.core.models import AuditRow, BacklogRow, MemoryRow, MetricRow, OverviewRow, SearchRow, WorkerReport, WorkerRow
from rota.engines.base.operations import operation, read_operation
from rota.engines.base.server import ServerPart
from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey.admin import list_queues
from rota.engines.valkey.diagnostics import read_info
from rota.engines.valkey.limits import STORE
from rota.engines.valkey.partitions import read_prefixes
from rota.engines.valkey.queries import find_key, get, read_stats

REPORT = Statement("report")
LIST_WORKERS = Statement("list_workers")
LIST_MINUTES = Statement("list_minutes")
LOG_ACTION = Statement("log_action")
LIST_ACTIONS = Statement("list_actions")
STATS = Statement("stats")
IS_GROUP = Statement("is_group")

_WORKER = Struct(">qq")
_TALLY = Struct(">qqqq")
_ACTION = Struct(">qq")


class ValkeyWatching(ServerPart):
    """``rota.engines.protocol.MonitoringEngine`` on a Valkey server."""

    @operation
    def report(self, report: WorkerReport) -> Steps[list[BacklogRow]]:
        queues: list[str | int] = []
        for name in report.queues:
            prefixes = yield from read_prefixes(name)
            ready = 0
            for prefix in prefixes if len(prefixes) > 1 else ():
                ready += (yield STATS, (prefix, self._now()))[4]
            queues += name, prefixes[0] if len(prefixes) == 1 else ready
        tallies = [
            value
            for queue, name, done, failed, retried, duration in report.tallies
            for value in (f"{queue}\0{name or ''}", done, failed, retried, duration)
        ]
        about = report.about or ""
        values = report.worker_id, about, rules.REPORT_RETENTION, len(report.queues), *queues, *tallies
        minute, *counted = yield REPORT, (STORE, self._now(), *values)
        return [
            BacklogRow(minute, queue.decode(), ready) for queue, ready in zip(counted[::2], counted[1::2], strict=True)
        ]

    @read_operation
    def workers(self) -> Steps[tuple[int, list[WorkerRow]]]:
        now, found = yield LIST_WORKERS, (STORE, self._now())
        rows = []
        for worker_id, record in zip(found[::2], found[1::2], strict=True):
            started_at, seen_at = _WORKER.unpack_from(record)
            rows.append(WorkerRow(worker_id.decode(), started_at, seen_at, record[_WORKER.size :].decode()))
        return now, sorted(rows)

    @read_operation
    def tallies(self, queue: str | None, minutes: int, by_task: bool) -> Steps[list[MetricRow]]:
        rows = []
        for at, name, record in (yield from self._list_minutes("tallies", minutes)):
            of, _, task = name.partition("\0")
            if queue in (None, of):
                rows.append(MetricRow(at, of, task or None, *_TALLY.unpack(record)))
        rows.sort(key=lambda row: (row.at, row.queue, row.name or ""))
        return rows if by_task else rules.add_up(rows)

    @read_operation
    def backlogs(self, queue: str | None, minutes: int) -> Steps[list[BacklogRow]]:
        found = yield from self._list_minutes("backlogs", minutes)
        rows = (BacklogRow(at, name, min(int(ready), rules.COUNT_LIMIT)) for at, name, ready in found)
        return sorted(row for row in rows if queue in (None, row.queue))

    def _list_minutes(self, kind: str, minutes: int) -> Steps[list[tuple[int, str, Any]]]:
        found = yield LIST_MINUTES, (STORE, self._now(), kind, minutes)
        return [
            (at, name.decode(), value)
            for at, values in zip(found[::2], found[1::2], strict=True)
            for name, value in zip(values[::2], values[1::2], strict=True)
        ]

    @read_operation
    def overview(self) -> Steps[tuple[int, list[OverviewRow]]]:
        now, _ = yield LIST_WORKERS, (STORE, self._now())
        rows = []
        for name in (yield from list_queues(self._now())):
            replies = []
            for prefix in (yield from read_prefixes(name)):
                replies.append((yield STATS, (prefix, self._now())))
            stats = read_stats(replies, [])
            rows.append(
                OverviewRow(
                    name=name,
                    ready=stats.ready,
                    running=stats.processing,
                    oldest_ready_at=stats.oldest_ready_at,
                    has_dead=stats.dead > 0,
                    has_paused_groups=any(reply[7] for reply in replies),
                    suspension=stats.suspension,
                )
            )
        return now, rows

    @read_operation
    def memory(self) -> Steps[MemoryRow | None]:
        info = yield from read_info()
        used, limit = int(info.get("used_memory", 0)), int(info.get("maxmemory", 0))
        if not limit:
            return None
        # Workers note it once a minute.
        noted = yield from self._list_minutes("memory", rules.REPORT_RETENTION // rules.MINUTE)
        if not noted:
            return MemoryRow(used, limit, None)
        (first_at, _, first), (last_at, _, last) = noted[0], noted[-1]
        grown = int(last) - int(first)
        return MemoryRow(used, limit, max(limit - used, 0) * (last_at - first_at) // grown if grown > 0 else None)

    @read_operation
    def search(self, text: str, job_id: int) -> Steps[list[SearchRow]]:
        found = []
        now = self._now()
        for name in (yield from list_queues(now)):
            for prefix in (yield from read_prefixes(name)):
                jobs = {job_id, (yield from find_key(now, prefix, text))} - {None}
                for one in sorted(id for id in jobs if id):
                    if (yield from get(now, prefix, one)) is not None:
                        found.append(SearchRow(name, one))
                if (yield IS_GROUP, (prefix, now, text)):
                    found.append(SearchRow(name, None))
        return found

    @operation
    def log_action(self, who: str, command: str, queue: str | None, outcome: str | None, ids: str) -> Steps[None]:
        text = json.dumps([who, command, queue, outcome, ids])
        yield LOG_ACTION, (STORE, self._now(), rules.MAX_AUDIT_ENTRIES, text)

    @read_operation
    def audit_log(self, limit: int, before: int | None) -> Steps[list[AuditRow]]:
        records = yield LIST_ACTIONS, (STORE, self._now(), limit, before)
        return [AuditRow(*_ACTION.unpack_from(record), *json.loads(record[_ACTION.size :])) for record in records]
