"""Compare-and-swap storage for schedules."""

from __future__ import annotations

import heapq
from collections.abc import Sequence

from rota.engines.memory.connection import Connection
from rota.engines.memory.enqueue import enqueue
from rota.engines.memory.state import StoreState
from rota.engines.memory.writes import WriteSet
from rota.errors import EngineBusy
from rota.model.rows import EnqueueResult, NewJob, ScheduleRow


class MemorySchedules:
    """The in-memory `ScheduleEngine`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def read(self, name: str) -> tuple[int, ScheduleRow | None]:
        return self._connection.stage(_read, name)

    def page(self, limit: int, after: str | None) -> list[ScheduleRow]:
        return self._connection.run(_page, limit, after)

    def upcoming(self, declared: Sequence[str], limit: int) -> tuple[int, list[ScheduleRow]]:
        return self._connection.run(_upcoming, declared, limit)

    def replace(
        self, name: str, old: ScheduleRow | None, new: ScheduleRow | None, jobs: Sequence[NewJob], wait: bool = True
    ) -> list[EnqueueResult] | None:
        return self._connection.stage(_replace, name, old, new, jobs, wait)


def _read(writes: WriteSet, name: str) -> tuple[int, ScheduleRow | None]:
    committed = writes.store.schedules.get(name)
    try:
        return writes.store.now, writes.read(("schedule", "", name), committed)
    except EngineBusy:
        return writes.store.now, committed


def _page(store: StoreState, limit: int, after: str | None) -> list[ScheduleRow]:
    return heapq.nsmallest(limit, (row for row in store.schedules.values() if after is None or row.name > after))


def _upcoming(store: StoreState, declared: Sequence[str], limit: int) -> tuple[int, list[ScheduleRow]]:
    active = (
        row for row in store.schedules.values() if row.paused_at is None and (not row.declared or row.name in declared)
    )
    return store.now, heapq.nsmallest(limit, active, key=lambda row: row.next_at)


def _replace(
    writes: WriteSet, name: str, old: ScheduleRow | None, new: ScheduleRow | None, jobs: Sequence[NewJob], wait: bool
) -> list[EnqueueResult] | None:
    store = writes.store
    try:
        current = writes.read(("schedule", "", name), store.schedules.get(name))
    except EngineBusy:
        if wait:
            raise
        return None
    if (current and current.version) != (old and old.version):
        return None

    results = []
    if new is not None:
        results = enqueue(writes, store.queue(new.queue, create=True), jobs)
        new = new._replace(version=store.next_id(), last_job=results[-1].id if results else new.last_job)
    writes.versions["schedule", "", name] = new
    writes.defer(_save, store, name, new)
    return results


def _save(store: StoreState, name: str, row: ScheduleRow | None) -> None:
    if row is None:
        store.schedules.pop(name, None)
    else:
        store.schedules[name] = row
