"""What operators see (section W)."""

from __future__ import annotations

from itertools import takewhile
from typing import TYPE_CHECKING, Any

from rota.core import rules
from rota.core.models import (
    AuditRow,
    BacklogRow,
    JobFilter,
    MetricRow,
    NewMetric,
    OverviewRow,
    SearchRow,
    WorkerReport,
    WorkerRow,
)
from rota.engines.memory import queries
from rota.engines.memory.undoing import Undo

if TYPE_CHECKING:
    from rota.engines.memory.data import Data
    from rota.engines.memory.line import Line


class Watched:
    """What workers have reported and people have done."""

    __slots__ = ("actions", "backlogs", "tallies", "workers")

    def __init__(self) -> None:
        self.workers: dict[str, WorkerRow] = {}
        self.tallies: dict[tuple[int, str, str], MetricRow] = {}
        self.backlogs: dict[tuple[int, str], BacklogRow] = {}
        self.actions: dict[int, AuditRow] = {}


class MemoryWatching:
    """``rota.engines.protocol.MonitoringEngine`` in memory."""

    def __init__(self, data: Data) -> None:
        self._data = data

    def report(self, report: WorkerReport) -> list[BacklogRow]:
        return self._data.run_for_store(_report, self._data, report)

    def workers(self) -> tuple[int, list[WorkerRow]]:
        return self._data.run_for_store(_list_workers, self._data.watched)

    def tallies(self, queue: str | None, minutes: int, by_task: bool) -> list[MetricRow]:
        return self._data.run_for_store(_find_tallies, self._data.watched, queue, minutes, by_task)

    def backlogs(self, queue: str | None, minutes: int) -> list[BacklogRow]:
        return self._data.run_for_store(_find_backlogs, self._data.watched, queue, minutes)

    def overview(self) -> tuple[int, list[OverviewRow]]:
        return self._data.run_for_store(_look_at_queues, self._data)

    def memory(self) -> None:
        """Return nothing, because no server has a limit for the jobs."""

    def search(self, text: str, job_id: int) -> list[SearchRow]:
        return self._data.run_for_store(_search, self._data, text, job_id)

    def log_action(self, who: str, command: str, queue: str | None, outcome: str | None, ids: str) -> None:
        self._data.run_for_store(_log_action, self._data, AuditRow(0, 0, who, command, queue, outcome, ids))

    def audit_log(self, limit: int, before: int | None) -> list[AuditRow]:
        return self._data.run_for_store(_list_actions, self._data.watched, limit, before)


def _list_workers(line: Line, now: int, watched: Watched) -> tuple[int, list[WorkerRow]]:
    return now, sorted(watched.workers.values())


def _find_tallies(
    line: Line, now: int, watched: Watched, queue: str | None, minutes: int, by_task: bool
) -> list[MetricRow]:
    first = rules.first_minute(now, minutes)
    keys = sorted(key for key in watched.tallies if key[0] >= first and queue in (None, key[1]))
    rows = [watched.tallies[key] for key in keys]
    return rows if by_task else rules.add_up(rows)


def _find_backlogs(line: Line, now: int, watched: Watched, queue: str | None, minutes: int) -> list[BacklogRow]:
    first = rules.first_minute(now, minutes)
    return sorted(row for row in watched.backlogs.values() if row.at >= first and queue in (None, row.queue))


def _look_at_queues(line: Line, now: int, data: Data) -> tuple[int, list[OverviewRow]]:
    return now, [_look(data.lines[name], now) for name in data.find_queues()]


def _look(line: Line, now: int) -> OverviewRow:
    ready, oldest_ready_at = queries.find_ready(line, now)
    return OverviewRow(
        name=line.name,
        ready=ready,
        running=min(len(line.find_new_claims()) + len(line.old_claims), rules.COUNT_LIMIT),
        oldest_ready_at=oldest_ready_at,
        has_dead=any(ended.state == "dead" for ended in line.ended.values()),
        has_paused_groups=any(name is not None and line.suspension(name, now) for name in line.suspensions),
        suspension=line.suspension(None, now),
    )


def _search(line: Line, now: int, data: Data, text: str, job_id: int) -> list[SearchRow]:
    found = []
    for name in data.find_queues():
        one = data.lines[name]
        jobs = {id for id in (job_id, one.keys.holder(text, now)) if id in one.jobs or id in one.ended}
        found += [SearchRow(name, id) for id in sorted(jobs)]
        selected = (JobFilter(state, text) for state in ("pending", "processing", "dead"))
        if one.suspension(text, now) or any(queries.find(one, now, group, 1, None) for group in selected):
            found.append(SearchRow(name, None))
    return found


def _list_actions(line: Line, now: int, watched: Watched, limit: int, before: int | None) -> list[AuditRow]:
    return [row for row in reversed(watched.actions.values()) if before is None or row.id < before][:limit]


def _report(line: Line, now: int, data: Data, report: WorkerReport) -> list[BacklogRow]:
    watched, undo = data.watched, data.undo
    counted = []
    minute = rules.minute_of(now)
    for name in report.queues:
        key = minute, name
        if key not in watched.backlogs:
            undo.note_item(watched.backlogs, key)
            watched.backlogs[key] = BacklogRow(*key, queries.find_ready(data.line(name), now)[0])
            counted.append(watched.backlogs[key])
    for tally in report.tallies:
        _add(watched.tallies, undo, minute, tally)
    known = watched.workers.get(report.worker_id)
    undo.note_item(watched.workers, report.worker_id)
    if report.about is None:
        watched.workers.pop(report.worker_id, None)
    else:
        started_at = now if known is None else known.started_at
        watched.workers[report.worker_id] = WorkerRow(report.worker_id, started_at, now, report.about)
    _forget(watched, undo, now - rules.REPORT_RETENTION)
    return counted


def _add(tallies: dict[tuple[int, str, str], MetricRow], undo: Undo, at: int, new: NewMetric) -> None:
    key = at, new.queue, new.name or ""
    row = MetricRow(at, *new)
    undo.note_item(tallies, key)
    tallies[key] = rules.add_up([tallies[key], row])[0]._replace(name=new.name) if key in tallies else row


def _forget(watched: Watched, undo: Undo, before: int) -> None:
    _forget_minutes(watched.tallies, undo, before)
    _forget_minutes(watched.backlogs, undo, before)
    for worker in [worker for worker in watched.workers.values() if worker.seen_at < before]:
        undo.note_item(watched.workers, worker.id)
        del watched.workers[worker.id]


def _forget_minutes(entries: dict[Any, Any], undo: Undo, before: int) -> None:
    # The oldest entries stand first, unless the clock went back.
    for key in [*takewhile(lambda key: key[0] < before, entries)]:
        undo.note_item(entries, key)
        del entries[key]


def _log_action(line: Line, now: int, data: Data, action: AuditRow) -> None:
    actions = data.watched.actions
    id = next(reversed(actions), 0) + 1
    oldest = id - rules.MAX_AUDIT_ENTRIES
    for changed in (id, oldest):
        data.undo.note_item(actions, changed)
    actions[id] = action._replace(id=id, at=now)
    actions.pop(oldest, None)
