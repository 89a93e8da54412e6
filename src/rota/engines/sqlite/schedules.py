"""Schedules (section S)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from rota.core.models import NewJob, ScheduleRow
from rota.engines.base.calls import only_reads
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite import enqueue
from rota.engines.sqlite.lines import Handle, take_number

if TYPE_CHECKING:
    from rota.engines.sqlite.queue import Runner

_COLUMNS = ", ".join(ScheduleRow._fields)
READ = Statement(f"SELECT {_COLUMNS} FROM rota_schedules WHERE name = ?")
PAGE = Statement(f"SELECT {_COLUMNS} FROM rota_schedules WHERE name > ? ORDER BY name LIMIT ?")
INSERT = Statement(
    f"INSERT OR IGNORE INTO rota_schedules ({_COLUMNS}) VALUES ({', '.join('?' * len(ScheduleRow._fields))})", False
)
DELETE = Statement("DELETE FROM rota_schedules WHERE name = ? AND version = ?", False)


class SqliteSchedules:
    """``rota.engines.protocol.ScheduleEngine`` in a database file."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner

    @only_reads
    def read(self, name: str) -> tuple[int, ScheduleRow | None]:
        return self._runner.read(_read, name)

    @only_reads
    def page(self, limit: int, after: str | None) -> list[ScheduleRow]:
        return self._runner.read(_page, limit, after)

    @only_reads
    def upcoming(self, declared: Sequence[str], limit: int) -> tuple[int, list[ScheduleRow]]:
        return self._runner.read(_upcoming, declared, limit)

    def replace(
        self, name: str, old: ScheduleRow | None, new: ScheduleRow | None, jobs: Sequence[NewJob], *, wait: bool = True
    ) -> list[int] | None:
        return self._runner.write(_replace, name, old, new, jobs)


def _read(now: int, name: str) -> Steps[tuple[int, ScheduleRow | None]]:
    rows = yield READ, (name,)
    return now, _row(rows[0]) if rows else None


def _page(now: int, limit: int, after: str | None) -> Steps[list[ScheduleRow]]:
    return [_row(row) for row in (yield PAGE, (after or "", limit))]


def _upcoming(now: int, declared: Sequence[str], limit: int) -> Steps[tuple[int, list[ScheduleRow]]]:
    statement = Statement(
        f"""SELECT {_COLUMNS} FROM rota_schedules WHERE paused_at IS NULL
            AND (NOT declared OR name IN ({", ".join("?" * len(declared))})) ORDER BY next_at LIMIT ?"""
    )
    return now, [_row(row) for row in (yield statement, (*declared, limit))]


def _replace(
    now: int, name: str, old: ScheduleRow | None, new: ScheduleRow | None, jobs: Sequence[NewJob]
) -> Steps[list[int] | None]:
    if old is not None and not (yield DELETE, (name, old.version)):
        return None
    ids: list[int] = []
    if new is not None:
        ids = yield from enqueue.enqueue_many(now, Handle(new.queue, {}), jobs)
        version = yield from take_number()
        new = new._replace(version=version, last_job=abs(ids[-1]) if ids else new.last_job)
        if not (yield INSERT, new):
            return None
    return ids


def _row(values: Sequence[object]) -> ScheduleRow:
    row = ScheduleRow._make(values)
    return row._replace(declared=bool(row.declared))
