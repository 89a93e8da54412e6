"""Schedules (section S)."""

from __future__ import annotations

import json
from collections.abc import Sequence
from struct import Struct
from typing import Any, Protocol

from rota.core.models import NewJob, ScheduleRow
from rota.engines.base.operations import operation, read_operation
from rota.engines.base.server import PartOwner, ServerPart
from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey import admin
from rota.engines.valkey.enqueue import check_stored, write_jobs
from rota.engines.valkey.limits import STORE
from rota.engines.valkey.partitions import check_together, key_prefix, read_prefixes, split_jobs

READ = Statement("read_schedule")
LIST = Statement("list_schedules")
REPLACE = Statement("replace_schedule")

_RECORD = Struct(">qq")


class Owner(PartOwner, Protocol):
    """What schedules need of the engine."""

    is_cluster: bool


class ValkeySchedules(ServerPart):
    """``rota.engines.protocol.ScheduleEngine`` on a Valkey server."""

    def __init__(self, owner: Owner) -> None:
        super().__init__(owner)
        self._is_cluster = owner.is_cluster

    @read_operation
    def read(self, name: str) -> Steps[tuple[int, ScheduleRow | None]]:
        return (yield from self._read(name))

    def _read(self, name: str) -> Steps[tuple[int, ScheduleRow | None]]:
        now, record = yield READ, (STORE, self._now(), name)
        return now, read_schedule(record) if record else None

    @read_operation
    def page(self, limit: int, after: str | None) -> Steps[list[ScheduleRow]]:
        _, rows = yield from self._list()
        return sorted(row for row in rows if after is None or row.name > after)[:limit]

    @read_operation
    def upcoming(self, declared: Sequence[str], limit: int) -> Steps[tuple[int, list[ScheduleRow]]]:
        now, rows = yield from self._list()
        active = [row for row in rows if row.paused_at is None and (not row.declared or row.name in declared)]
        return now, sorted(active, key=lambda row: row.next_at)[:limit]

    def _list(self) -> Steps[tuple[int, list[ScheduleRow]]]:
        now, records = yield LIST, (STORE, self._now())
        return now, [read_schedule(record) for record in records]

    def _check(self, new: ScheduleRow | None) -> Steps[None]:
        """Refuse a schedule that could not change together with its queue."""
        if new is not None and self._is_cluster:
            check_together([STORE, *(yield from read_prefixes(new.queue))], "a schedule")

    @operation
    def replace(
        self, name: str, old: ScheduleRow | None, new: ScheduleRow | None, jobs: Sequence[NewJob], *, wait: bool = True
    ) -> Steps[list[int] | None]:
        queue = (old or new).queue if new is None else new.queue  # type: ignore[union-attr]
        prefix, now = key_prefix(queue), self._now()
        yield from self._check(new)
        if jobs:
            # The jobs of a schedule have the same group and key.
            prefix = next(iter(split_jobs((yield from admin.store_options(now, queue, {})), jobs)))
        reply = yield REPLACE, (prefix, now, name, old.version if old else 0, *write_schedule(new), *write_jobs(jobs))
        return None if reply == [b"changed"] else check_stored(queue, reply)


def write_schedule(new: ScheduleRow | None) -> tuple[str, int]:
    """Return the text of a schedule, and its last job, as the functions take them."""
    return ("", 0) if new is None else (json.dumps(new), new.last_job or 0)


def read_schedule(record: bytes) -> ScheduleRow:
    """Return a stored schedule."""
    version, last_job = _RECORD.unpack_from(record)
    values: list[Any] = json.loads(record[_RECORD.size :])
    return ScheduleRow(*values)._replace(version=version, last_job=last_job or None)
