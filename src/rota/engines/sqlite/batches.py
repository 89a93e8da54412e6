"""Batches (section B).

SQLite has one writer, so each operation that ends a job sees whether another job of the batch is left.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from rota.core import rules
from rota.core.models import BatchRow, NewBatch, NewJob
from rota.engines.base import deferred
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite import enqueue
from rota.engines.sqlite.lines import Handle, take_number
from rota.engines.sqlite.options import open_line

# The jobs that this transaction has enqueued after the number was drawn. Those whose keys were taken are older.
JOIN = Statement("UPDATE rota_jobs SET batch = ?1 WHERE id > ?1", False)
ADD = Statement(
    """INSERT INTO rota_batches (id, name, queue, waits_for, enqueued_at, total, callback_queue, callback)
    VALUES (?, ?, ?, ?, ?, ?, ?, ?)""",
    False,
)


def enqueue_batch(now: int, handle: Handle, jobs: Sequence[NewJob], new: NewBatch) -> Steps[int]:
    """Store all jobs and their batch, and return its id."""
    line = yield from open_line(now, handle)
    if new.options:
        yield from open_line(now, Handle(new.queue, new.options))
    number = yield from take_number()
    yield from enqueue.enqueue_many(now, handle, jobs)
    total = yield JOIN, (number,)
    callback = json.dumps(deferred.to_document(new.callback))
    yield ADD, (number, new.name, line.queue, new.when, now, total, new.queue, callback)
    yield from callback_if_ended(now, number)
    return number


# Nothing holds back the callback.
ENDED = Statement(
    """SELECT callback_queue, callback FROM rota_batches WHERE id = ?1 AND finished_at IS NULL
        AND NOT EXISTS (SELECT 1 FROM rota_jobs WHERE batch = ?1)
        AND NOT (waits_for = 'done' AND EXISTS (SELECT 1 FROM rota_ended_jobs WHERE batch = ?1 AND state = 'dead'))"""
)
END = Statement("UPDATE rota_batches SET finished_at = ?, callback_id = ?, callback = NULL WHERE id = ?", False)


def callback_if_ended(now: int, batch: int) -> Steps[None]:
    """Enqueue the callback of a batch if its last job has ended. To be called after the end of each of its jobs."""
    for queue, text in (yield ENDED, (batch,)):
        handle, job = Handle(queue, {}), deferred.from_document(json.loads(text))
        if job.group is None and (yield from open_line(now, handle)).transport:
            job = job._replace(group=str(batch))
        yield END, (now, (yield from enqueue.enqueue(now, handle, job)), batch)


# -- Old batches and inspection ----------------------------------------------------------------------------------------

FORGET = Statement(
    f"""DELETE FROM rota_batches WHERE id IN (
        SELECT id FROM rota_batches WHERE finished_at <= ? LIMIT {rules.CLEANUP_LIMIT})""",
    False,
)
HAS_BATCHES = Statement("SELECT EXISTS (SELECT 1 FROM rota_batches)")
_COUNTS = {
    "queue": "(SELECT name FROM rota_queues WHERE id = queue)",
    "when": "waits_for",
    "open": "(SELECT count(*) FROM rota_jobs WHERE batch = b.id)",
    "dead": "(SELECT count(*) FROM rota_ended_jobs WHERE batch = b.id AND state = 'dead')",
}
_FIELDS = ", ".join(_COUNTS.get(field, field) for field in BatchRow._fields)
GET = Statement(f"SELECT {_FIELDS} FROM rota_batches AS b WHERE id = ?")
FIND = Statement(
    f"""SELECT {_FIELDS} FROM rota_batches AS b WHERE (?1 IS NULL OR name = ?1) AND (?2 IS NULL OR id < ?2)
    ORDER BY id DESC LIMIT ?3"""
)


def next_look(now: int) -> Steps[int | None]:
    """Return when to forget old batches again, or ``None`` if there are no batches."""
    return now + rules.BATCH_CLEANUP_INTERVAL if (yield HAS_BATCHES, ())[0][0] else None


def forget_old(now: int) -> Steps[int]:
    """Forget one round of old batches, and return how many there were."""
    forgotten: int = yield FORGET, (now - rules.BATCH_RETENTION,)
    return forgotten


def get(now: int, batch_id: int) -> Steps[BatchRow | None]:
    """Return a batch."""
    rows = yield GET, (batch_id,)
    return BatchRow._make(rows[0]) if rows else None


def find(now: int, name: str | None, limit: int, before: int | None) -> Steps[list[BatchRow]]:
    """Return batches, newest first."""
    return [BatchRow._make(row) for row in (yield FIND, (name, before, limit))]
