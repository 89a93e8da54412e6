"""Batches. SQLite has a single writer, so the transaction that finishes the last member enqueues the callback."""

from collections.abc import Sequence

from rota.engines.sqlite import checkpoints
from rota.engines.sqlite.database import MAX_INTEGER, Database, select_list, to_json
from rota.engines.sqlite.enqueue import enqueue
from rota.engines.sqlite.options import QueueHandle
from rota.engines.sqlite.rows import IDS, StoredQueue, get_live_job
from rota.model import deferred, rules
from rota.model.checkpoints import NO_VALUE
from rota.model.rows import BatchRow, JobRow, NewBatch, NewJob

OPEN_MEMBERS = "rota_jobs WHERE batch_id = batch.id"
DEAD_MEMBERS = "rota_finished_jobs WHERE batch_id = batch.id AND state = 'dead'"
BATCH_ROW = select_list(
    BatchRow._fields,
    when="waits_for",
    open=f"(SELECT count(*) FROM {OPEN_MEMBERS})",
    dead=f"(SELECT count(*) FROM {DEAD_MEMBERS})",
)


def start_batch(db: Database, queue: StoredQueue, jobs: Sequence[NewJob], batch: NewBatch) -> int:
    QueueHandle(batch.queue, batch.options).open(db)
    queue = QueueHandle(queue.name).open(db)  # The callback's options may have changed this queue too.
    batch_id = db.allocate_ids()
    enqueue(db, queue, jobs, batch_id)
    _open(db, queue, batch_id, len(jobs), batch, db.now)
    return batch_id


def reopen(db: Database, queue: StoredQueue, batch_id: int, total: int, batch: NewBatch) -> None:
    """Give a batch a new callback."""
    enqueued_at = db.scalar("DELETE FROM rota_batches WHERE id = :id RETURNING enqueued_at", id=batch_id)
    _open(db, queue, batch_id, total, batch, db.now if enqueued_at is None else enqueued_at)


def _open(db: Database, queue: StoredQueue, batch_id: int, total: int, batch: NewBatch, enqueued_at: int) -> None:
    db.insert(
        "rota_batches",
        id=batch_id,
        name=batch.name,
        queue=queue.name,
        waits_for=batch.when,
        enqueued_at=enqueued_at,
        total=total,
        callback_queue=batch.queue,
        callback=deferred.encode(batch.callback),
    )
    enqueue_callback_if_due(db, batch_id)


def enqueue_callback_if_due(db: Database, batch_id: int, *, may_signal: bool = True) -> None:
    """Enqueue a batch's callback unless a member still holds it back. A gather's live parent is signalled instead."""
    row = db.first(
        f"""SELECT callback_queue, callback FROM rota_batches AS batch
        WHERE id = :id AND finished_at IS NULL AND NOT EXISTS (SELECT 1 FROM {OPEN_MEMBERS})
            AND (waits_for = 'settled' OR NOT EXISTS (SELECT 1 FROM {DEAD_MEMBERS}))""",
        id=batch_id,
    )
    if row is None:
        return
    queue_name, document = row
    queue = QueueHandle(queue_name).open(db)
    callback = deferred.decode(document)
    if may_signal and (parent := deferred.parent_to_wake(callback)) and get_live_job(db, queue, parent[0]):
        checkpoints.signal(db, queue, *parent, NO_VALUE)
        callback_id = db.allocate_ids()
    else:
        job = deferred.callback_job(callback, batch_id, needs_group=queue.options.transport)
        callback_id = enqueue(db, queue, [job])[0].id
    db.execute(
        "UPDATE rota_batches SET finished_at = :now, callback = NULL, callback_id = :callback_id WHERE id = :id",
        id=batch_id,
        callback_id=callback_id,
    )


def on_member_discarded(db: Database, batch_id: int) -> None:
    """Handle the deletion of a member that did not succeed."""
    if db.scalar("SELECT waits_for FROM rota_batches WHERE id = :id", id=batch_id) == "done":
        cancel_callback(db, batch_id)
    else:
        enqueue_callback_if_due(db, batch_id)


def on_renumbered(db: Database, job: JobRow, new_id: int) -> None:
    """If a job that gets a new ID is a callback, let its batch follow it."""
    db.execute(
        "UPDATE rota_batches SET callback_id = :new_id WHERE id = :id AND callback_id = :old_id",
        id=deferred.batch_of_callback(job.headers),
        old_id=job.id,
        new_id=new_id,
    )


def cancel_callback(db: Database, batch_id: int) -> None:
    """Finish a batch without its callback, unless it has already finished."""
    if db.execute(
        "UPDATE rota_batches SET finished_at = :now, callback = NULL WHERE id = :id AND finished_at IS NULL",
        id=batch_id,
    ):
        _release_dead_members(db, batch_id)


def retain_dead_members(db: Database, job_ids: list[int]) -> None:
    """Exempt dead batch members from `keep_dead`, because they block the callback or are counted by it."""
    db.execute(
        f"""UPDATE rota_finished_jobs SET kept_until = NULL
        WHERE id IN {IDS} AND state = 'dead' AND EXISTS (
            SELECT 1 FROM rota_batches AS batch
            WHERE batch.id = batch_id AND (batch.finished_at IS NULL OR batch.callback_id IS NOT NULL))""",
        ids=to_json(job_ids),
    )


def _release_dead_members(db: Database, batch_id: int) -> None:
    db.execute(
        """UPDATE rota_finished_jobs SET kept_until = finished_at + keep_dead
        WHERE batch_id = :id AND state = 'dead' AND keep_dead IS NOT NULL""",
        id=batch_id,
    )


def get(db: Database, batch_id: int) -> BatchRow | None:
    row = db.first(f"SELECT {BATCH_ROW} FROM rota_batches AS batch WHERE id = :id", id=batch_id)
    return BatchRow(*row) if row else None


def find(db: Database, name: str | None, limit: int, before: int | None) -> list[BatchRow]:
    """Return a page of batches, newest first."""
    name_filter = "" if name is None else "AND name = :name"
    rows = db.all(
        f"SELECT {BATCH_ROW} FROM rota_batches AS batch WHERE id < :before {name_filter} ORDER BY id DESC LIMIT :limit",
        name=name,
        before=MAX_INTEGER if before is None else before,
        limit=limit,
    )
    return [BatchRow(*row) for row in rows]


def next_maintenance(db: Database) -> int | None:
    """Return when to prune again, or `None` if there are no batches."""
    return db.now + rules.BATCH_CLEANUP_INTERVAL if db.count("rota_batches", 1) else None


def prune(db: Database) -> int:
    """Delete one chunk of the old batches whose callback is done or gone, and return its size."""
    batch_ids = db.column(
        """SELECT id FROM rota_batches WHERE finished_at <= :cutoff
            AND NOT EXISTS (SELECT 1 FROM rota_jobs WHERE id = callback_id)
            AND NOT EXISTS (SELECT 1 FROM rota_finished_jobs WHERE id = callback_id AND state = 'dead')
        LIMIT :limit""",
        cutoff=db.now - rules.BATCH_RETENTION,
        limit=rules.CHUNK_SIZE,
    )
    for batch_id in batch_ids:
        db.execute("DELETE FROM rota_batches WHERE id = :id", id=batch_id)
        _release_dead_members(db, batch_id)
    return len(batch_ids)
