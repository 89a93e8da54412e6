"""Schedules (section S)."""

from __future__ import annotations

from collections.abc import Sequence

from rota.core import rules
from rota.core.models import NewJob, ScheduleRow
from rota.engines.base.operations import operation, read_operation
from rota.engines.base.server import ServerPart
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres import enqueue
from rota.engines.postgres.arrays import texts

_COLUMNS = ", ".join(ScheduleRow._fields)
_WITH_TIME = f"SELECT now, {_COLUMNS} FROM (SELECT {{schema}}.clock(%s) AS now) AS c LEFT JOIN"
READ = Statement(f"{_WITH_TIME} {{schema}}.schedules ON name = %s")
PAGE = Statement(f"SELECT {_COLUMNS} FROM {{schema}}.schedules WHERE name > %s ORDER BY name LIMIT %s")
UPCOMING = Statement(
    f"{_WITH_TIME} (SELECT * FROM {{schema}}.schedules WHERE paused_at IS NULL"
    " AND (NOT declared OR name = ANY (%s::text[])) ORDER BY next_at LIMIT %s) AS s ON true ORDER BY next_at"
)
_JOB_VALUES = 13
REPLACE = Statement(
    "SELECT o_replaced, o_ids FROM {schema}.replace_schedule(%s, %s, %s, %s,"
    f" ROW({', '.join(['%s'] * len(ScheduleRow._fields))})::{{schema}}.schedules{', %s' * _JOB_VALUES})"
)


class PostgresSchedules(ServerPart):
    """The schedules of one schema."""

    @read_operation
    def read(self, name: str) -> Steps[tuple[int, ScheduleRow | None]]:
        ((now, *row),) = yield READ, (self._now(), name)
        return now, None if row[0] is None else ScheduleRow._make(row)

    @read_operation
    def page(self, limit: int, after: str | None) -> Steps[list[ScheduleRow]]:
        return [ScheduleRow._make(row) for row in (yield PAGE, (after or "", limit))]

    @read_operation
    def upcoming(self, declared: Sequence[str], limit: int) -> Steps[tuple[int, list[ScheduleRow]]]:
        rows = yield UPCOMING, (self._now(), texts(declared), limit)
        return rows[0][0], [ScheduleRow._make(row) for _, *row in rows if row[0] is not None]

    @operation
    def replace(
        self, name: str, old: ScheduleRow | None, new: ScheduleRow | None, jobs: Sequence[NewJob], *, wait: bool = True
    ) -> Steps[list[int] | None]:
        version, row = old and old.version, new or (None,) * len(ScheduleRow._fields)
        values, keys = enqueue.columns(jobs) if jobs else ((None,) * _JOB_VALUES, ())
        ((is_replaced, ids),) = yield REPLACE, (self._now(), wait, name, version, *row, *values, *keys)
        if ids is None:
            assert new is not None
            raise rules.missing_group(new.queue)
        return ids if is_replaced else None
