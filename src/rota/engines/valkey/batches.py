"""Batches (section B)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rota.core import rules
from rota.core.models import BatchRow, NewBatch, NewJob
from rota.engines.base.operations import operation, read_operation
from rota.engines.base.server import ServerPart
from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey.admin import store_options
from rota.engines.valkey.diagnostics import read_clock
from rota.engines.valkey.enqueue import check_stored, write_jobs
from rota.engines.valkey.jobs import to_id, write_job
from rota.engines.valkey.limits import STORE
from rota.engines.valkey.partitions import queue_name, split_jobs

ENQUEUE = Statement("enqueue_batch")
LIST = Statement("list_batches")
CANCEL = Statement("cancel_batch")
FORGET = Statement("forget_batches")

_LAST = 2**53


def create_target(now: int | None, batch: NewBatch) -> Steps[str]:
    """Create the queue of the callback, and return the partition to which it will go."""
    prefixes = yield from store_options(now, batch.queue, batch.options)
    return next(iter(split_jobs(prefixes, [batch.callback])))


def enqueue(
    now: int | None, prefix: str, queue: str, jobs: Sequence[NewJob], batch: NewBatch, target: str
) -> Steps[int | None]:
    """Store jobs and their batch, and return its id. ``None``: there is no queue."""
    reply = yield ENQUEUE, (prefix, now, *write_batch(batch, target), *write_jobs(jobs, batch=1))
    return None if reply is None else check_stored(queue, reply)[0]


def write_batch(batch: NewBatch, target: str) -> tuple[str | int | bytes, ...]:
    """Return a batch as the functions take it."""
    callback = write_job(batch.callback)
    return batch.name or "", int(batch.when == "done"), batch.queue, target, *callback


class ValkeyBatches(ServerPart):
    """``rota.engines.protocol.BatchEngine`` on a Valkey server."""

    @read_operation
    def get(self, batch_id: int) -> Steps[BatchRow | None]:
        rows = yield from self._list(batch_id, 1)
        return rows[0] if rows and rows[0].id == batch_id else None

    @read_operation
    def find(self, name: str | None, limit: int, before: int | None) -> Steps[list[BatchRow]]:
        found: list[BatchRow] = []
        last = _LAST if before is None else before - 1
        while len(found) < limit and (rows := (yield from self._list(last, rules.CLEANUP_LIMIT if name else limit))):
            found += (row for row in rows if name in (None, row.name))
            last = rows[-1].id - 1
        return found[:limit]

    def _list(self, last: int, count: int) -> Steps[list[BatchRow]]:
        return [_read(values) for values in (yield LIST, (STORE, self._now(), to_id(last), count))]

    @operation
    def cancel(self, batch_id: int) -> Steps[int]:
        cancelled: int = yield CANCEL, (STORE, self._now(), to_id(batch_id))
        return cancelled

    @operation
    def look(self) -> Steps[int | None]:
        """Forget old batches. The callbacks need no look, because each settlement decides on them."""
        now = self._now()
        left = yield FORGET, (STORE, now, rules.BATCH_RETENTION)
        if not left:
            return None
        return (yield from read_clock(now)) + rules.BATCH_CLEANUP_INTERVAL


def _read(values: list[Any]) -> BatchRow:
    batch_id, name, prefix, needs_all, enqueued_at, total, live, dead, queue, callback_id, finished_at = values
    return BatchRow(
        id=batch_id,
        name=name.decode() or None,
        queue=queue_name(prefix.decode()),
        when="done" if needs_all else "settled",
        enqueued_at=enqueued_at,
        total=total,
        open=live,
        dead=dead,
        callback_queue=queue.decode(),
        callback_id=callback_id or None,
        finished_at=finished_at or None,
    )
