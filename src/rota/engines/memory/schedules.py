"""Schedules (section S)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from rota.core.models import NewJob, ScheduleRow
from rota.engines.memory import enqueue
from rota.engines.memory.changes import Changes
from rota.engines.memory.line import Line
from rota.engines.memory.undoing import Refused
from rota.errors import EngineBusy

if TYPE_CHECKING:
    from rota.engines.memory.data import Data
    from rota.engines.memory.engine import MemoryEngine


class ReservedSchedule(NamedTuple):
    """A schedule that an open transaction has changed, as that transaction sees it."""

    owner: Changes
    row: ScheduleRow | None


class MemorySchedules:
    """``rota.engines.protocol.ScheduleEngine`` in memory. With ``changes``, its operations belong to a transaction."""

    def __init__(self, engine: MemoryEngine, changes: Changes | None = None) -> None:
        self._engine = engine
        self._changes = changes

    def read(self, name: str) -> tuple[int, ScheduleRow | None]:
        data = self._engine.data
        return data.run_for_store(_read, data, name, self._changes)

    def page(self, limit: int, after: str | None) -> list[ScheduleRow]:
        data = self._engine.data
        return data.run_for_store(_page, data.schedules, limit, after)

    def upcoming(self, declared: Sequence[str], limit: int) -> tuple[int, list[ScheduleRow]]:
        data = self._engine.data
        return data.run_for_store(_upcoming, data.schedules, declared, limit)

    def replace(
        self, name: str, old: ScheduleRow | None, new: ScheduleRow | None, jobs: Sequence[NewJob], *, wait: bool = True
    ) -> list[int] | None:
        data, changes = self._engine.data, self._changes

        def replace(line: Line, now: int) -> list[int] | None:
            if changes is None:
                return _replace(data, line, now, name, old, new, jobs, wait, None)
            present = changes.begin(line)
            try:
                return _replace(data, line, now, name, old, new, jobs, wait, changes)
            except Refused:
                changes.cut(now, *present)
                raise

        # Only an enqueue needs the data of a queue.
        line = self._engine.queue(new.queue, {}).join() if jobs and new is not None else data.line("")
        return data.run(line, replace)


def _read(line: Line, now: int, data: Data, name: str, changes: Changes | None) -> tuple[int, ScheduleRow | None]:
    reserved = data.reserved_schedules.get(name)
    if reserved is not None and reserved.owner is changes:
        return now, reserved.row
    return now, data.schedules.get(name)


def _page(line: Line, now: int, schedules: dict[str, ScheduleRow], limit: int, after: str | None) -> list[ScheduleRow]:
    return [schedules[name] for name in sorted(schedules) if after is None or name > after][:limit]


def _upcoming(
    line: Line, now: int, schedules: dict[str, ScheduleRow], declared: Sequence[str], limit: int
) -> tuple[int, list[ScheduleRow]]:
    rows = [row for row in schedules.values() if row.paused_at is None and (not row.declared or row.name in declared)]
    return now, sorted(rows, key=lambda row: row.next_at)[:limit]


def _replace(
    data: Data,
    line: Line,
    now: int,
    name: str,
    old: ScheduleRow | None,
    new: ScheduleRow | None,
    jobs: Sequence[NewJob],
    wait: bool,
    changes: Changes | None,
) -> list[int] | None:
    present, reserved = data.schedules.get(name), data.reserved_schedules.get(name)
    if reserved is not None:
        if reserved.owner is not changes:
            if wait:
                raise Refused(EngineBusy(f"an open transaction has changed the schedule {name!r}: try again later"))
            return None
        present = reserved.row
    if (present and present.version) != (old and old.version):
        return None
    ids = enqueue.enqueue_many(line, now, jobs, changes)
    if new is not None:
        new = new._replace(version=next(line.numbers), last_job=abs(ids[-1]) if ids else new.last_job)
    if changes is None:
        _store(data, name, new)
    else:
        changes.locks.append((_restore, data, name, reserved))
        data.reserved_schedules[name] = ReservedSchedule(changes, new)
        changes.add(_store, data, name, new)
    return ids


def _store(data: Data, name: str, row: ScheduleRow | None) -> None:
    data.undo.note_item(data.schedules, name)
    if row is None:
        data.schedules.pop(name, None)
    else:
        data.schedules[name] = row


def _restore(now: int, data: Data, name: str, before: ReservedSchedule | None) -> None:
    if before is None:
        data.reserved_schedules.pop(name, None)
    else:
        data.reserved_schedules[name] = before
