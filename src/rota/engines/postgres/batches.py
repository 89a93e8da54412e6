"""Batches (section B)."""

from __future__ import annotations

import json
from collections.abc import Sequence

from rota.core import rules
from rota.core.models import BatchRow, NewBatch, NewJob
from rota.engines.base import deferred
from rota.engines.base.operations import operation, read_operation
from rota.engines.base.server import ServerPart
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.arrays import texts
from rota.engines.postgres.enqueue import columns

ENQUEUE = Statement(f"SELECT {{schema}}.enqueue_batch({', '.join(['%s'] * 19)})")
CANCEL = Statement("SELECT {schema}.cancel_batch(%s, %s)")
LOOK = Statement("SELECT {schema}.look_at_batches(%s)")
_COLUMNS = ", ".join(f'"{name}"' for name in BatchRow._fields)
GET = Statement(f"SELECT {_COLUMNS} FROM {{schema}}.batch_rows WHERE id = %s")


def enqueue(now: int | None, queue: str, jobs: Sequence[NewJob], batch: NewBatch) -> Steps[int]:
    """Store all jobs and their batch, and return its id."""
    values, keys = columns(jobs) if jobs else ((texts([]), *[None] * 9), (None,) * 3)
    callback = json.dumps(deferred.to_document(batch.callback))
    ((id,),) = yield ENQUEUE, (now, queue, *values, *keys, batch.name, batch.when, batch.queue, callback)
    if id is None:
        raise rules.missing_group(queue)
    number: int = id
    return number


class PostgresBatches(ServerPart):
    """``rota.engines.protocol.BatchEngine`` of one schema."""

    @read_operation
    def get(self, batch_id: int) -> Steps[BatchRow | None]:
        rows = yield GET, (batch_id,)
        return BatchRow._make(rows[0]) if rows else None

    @read_operation
    def find(self, name: str | None, limit: int, before: int | None) -> Steps[list[BatchRow]]:
        wanted = {"name =": name, "id <": before}
        given = {condition: value for condition, value in wanted.items() if value is not None}
        where = " AND ".join(["true", *(f"{condition} %s" for condition in given)])
        statement = Statement(f"SELECT {_COLUMNS} FROM {{schema}}.batch_rows WHERE {where} ORDER BY id DESC LIMIT %s")
        return [BatchRow._make(row) for row in (yield statement, (*given.values(), limit))]

    @operation
    def cancel(self, batch_id: int) -> Steps[int]:
        ((count,),) = yield CANCEL, (self._now(), batch_id)
        cancelled: int = count
        return cancelled

    @operation
    def look(self) -> Steps[int | None]:
        ((next_look,),) = yield LOOK, (self._now(),)
        instant: int | None = next_look
        return instant
