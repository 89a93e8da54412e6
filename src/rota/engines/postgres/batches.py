"""The PostgreSQL implementation of `BatchEngine`."""

from __future__ import annotations

from rota.engines.base.operations import StatementRunner, operation, read_operation
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.parameters import InjectedClock
from rota.model.rows import BatchRow

_SELECT = """SELECT id, name, queue, "when", enqueued_at, total,
    (SELECT count(*) FROM {schema}.jobs WHERE batch = b.id),
    (SELECT count(*) FROM {schema}.finished_jobs WHERE batch = b.id AND state = 'dead'),
    callback_queue, callback_id, finished_at
FROM {schema}.batches b"""
GET = Statement(f"{_SELECT} WHERE id = %s")
FIND = Statement(
    f"{_SELECT} WHERE (%s::text IS NULL OR name = %s) AND (%s::bigint IS NULL OR id < %s) ORDER BY id DESC LIMIT %s"
)
CANCEL = Statement("SELECT {schema}.cancel_batch(%s, %s)", slow=True)
MAINTAIN = Statement("SELECT {schema}.maintain_batches(%s)")
CHECK = Statement("SELECT {schema}.check_batches(%s)")


class PostgresBatches:
    """The batches of a store."""

    def __init__(self, executor: StatementRunner, now: InjectedClock) -> None:
        self.executor = executor
        self._now = now

    @read_operation
    def get(self, batch_id: int) -> Steps[BatchRow | None]:
        rows = yield GET, (batch_id,)
        return BatchRow._make(rows[0]) if rows else None

    @read_operation
    def find(self, name: str | None, limit: int, before: int | None) -> Steps[list[BatchRow]]:
        rows = yield FIND, (name, name, before, before, limit)
        return [BatchRow._make(row) for row in rows]

    @operation
    def cancel(self, batch_id: int) -> Steps[int]:
        ((count,),) = yield CANCEL, (self._now(), batch_id)
        return int(count)

    @operation
    def maintain(self, prune: bool = True) -> Steps[int | None]:
        next_call_at = 0
        while next_call_at == 0:
            ((next_call_at,),) = yield MAINTAIN if prune else CHECK, (self._now(),)
        return None if next_call_at is None else int(next_call_at)
