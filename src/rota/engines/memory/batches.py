"""Batches and their callbacks."""

from __future__ import annotations

import heapq
from collections.abc import Sequence

from rota.engines.memory import options
from rota.engines.memory.connection import Connection
from rota.engines.memory.enqueue import create_job, enqueue
from rota.engines.memory.models import Batch, Job
from rota.engines.memory.state import QueueState, StoreState
from rota.engines.memory.writes import WriteSet, check_unlocked
from rota.model import deferred, rules
from rota.model.checkpoints import NO_VALUE
from rota.model.rows import BatchRow, CheckpointRow, NewBatch, NewJob, convert


class MemoryBatches:
    """The in-memory `BatchEngine`."""

    def __init__(self, connection: Connection) -> None:
        self._run = connection.run

    def get(self, batch_id: int) -> BatchRow | None:
        return self._run(_get, batch_id)

    def find(self, name: str | None, limit: int, before: int | None) -> list[BatchRow]:
        return self._run(_find, name, limit, before)

    def cancel(self, batch_id: int) -> int:
        return self._run(_cancel, batch_id)

    def maintain(self, prune: bool = True) -> int | None:
        return self._run(_maintain, prune)


def start_batch(writes: WriteSet, queue: QueueState, jobs: Sequence[NewJob], batch: NewBatch) -> int:
    """Stage a batch and its members, and return its ID."""
    store = writes.store
    stored = Batch(
        store.next_id(), batch.name, queue.name, batch.when, store.now, len(jobs), batch.queue, batch.callback
    )
    enqueue(writes, queue, [job._replace(on_conflict="raise") for job in jobs], stored.id)
    options.declare(store, store.queue(batch.queue, create=True), batch.options)
    writes.defer(insert, store, stored)
    return stored.id


def reopen(store: StoreState, queue: QueueState, batch_id: int, total: int, batch: NewBatch) -> None:
    """Give a batch a new callback."""
    enqueued_at = store.now
    if old := store.batches.get(batch_id):
        store.batch_retention.discard(old)
        enqueued_at = old.enqueued_at
    stored = Batch(batch_id, batch.name, queue.name, batch.when, enqueued_at, total, batch.queue, batch.callback)
    store.batches[batch_id] = stored
    _check_completion(store, stored)


def insert(store: StoreState, batch: Batch) -> None:
    """Store a batch whose members are already stored."""
    store.batches[batch.id] = batch
    if batch.finished_at is None:
        _check_completion(store, batch, may_signal=False)  # A load must leave the jobs as they were dumped.
    else:
        store.batch_retention.push(batch, batch.finished_at + rules.BATCH_RETENTION)


def member_finished(store: StoreState, job: Job) -> None:
    """Update a job's batch, if it has one, after the job succeeded or died."""
    if job.batch in store.batches:
        _check_completion(store, store.batches[job.batch])


def member_deleted(store: StoreState, job: Job) -> None:
    """Update a job's batch, if it has one, after the job was cancelled or purged."""
    if job.batch in store.batches and job.state != "done":
        batch = store.batches[job.batch]
        if batch.when == "done":
            _finish(store, batch)
        else:
            _check_completion(store, batch)


def job_renumbered(store: StoreState, job: Job, old_id: int) -> None:
    """If a job that got a new ID is a callback, let its batch follow it."""
    batch = store.batches.get(deferred.batch_of_callback(job.headers) or 0)
    if batch is not None and batch.callback_id == old_id:
        batch.callback_id = job.id


def cancel_callbacks(store: StoreState, queue: QueueState, group: str) -> None:
    """Cancel the callbacks that would join a group."""
    for batch in store.batches.values():
        if batch.callback is not None and (batch.callback_queue, batch.callback.group) == (queue.name, group):
            _finish(store, batch)


def retains(store: StoreState, job: Job) -> bool:
    """Whether a dead job must outlive `keep_dead`, because it blocks a callback or the callback may count it."""
    if job.state != "dead" or job.batch not in store.batches:
        return False
    batch = store.batches[job.batch]
    return batch.finished_at is None or batch.callback_id is not None


def _members(store: StoreState, batch: Batch, *, dead: bool) -> set[Job]:
    return store.queue(batch.queue).by_batch.get((batch.id, dead), set())


def _check_completion(store: StoreState, batch: Batch, *, may_signal: bool = True) -> None:
    """Enqueue the callback if nothing blocks it any longer."""
    if batch.callback is None or _members(store, batch, dead=False):
        return
    if batch.when == "done" and _members(store, batch, dead=True):
        return
    queue = store.queue(batch.callback_queue, create=True)
    batch.callback_id = store.next_id()
    if not (may_signal and _signal_parent(store, queue, batch.callback)):
        callback = deferred.callback_job(batch.callback, batch.id, needs_group=queue.options.transport)
        queue.insert(create_job(queue, batch.callback_id, callback, store.now))
    _finish(store, batch)


def _signal_parent(store: StoreState, queue: QueueState, callback: NewJob) -> bool:
    """Do the work of a gather's callback, if its parent is live and not locked. Return whether that was possible."""
    job_id, name = deferred.parent_to_wake(callback) or (0, "")
    if job_id not in queue.jobs or queue.jobs[job_id].finished_at is not None or job_id in queue.locked:
        return False
    if queue.get_checkpoint(job_id, name) is None:
        queue.signal(CheckpointRow(job_id, name, queue.now, NO_VALUE))
    return True


def _finish(store: StoreState, batch: Batch) -> None:
    """Close a batch, which cancels its callback unless that was already enqueued."""
    if batch.finished_at is None:
        batch.callback, batch.finished_at = None, store.now
        store.batch_retention.push(batch, store.now + rules.BATCH_RETENTION)
        _reschedule_retention(store, batch)


def _reschedule_retention(store: StoreState, batch: Batch) -> None:
    """Let the sweep reconsider the dead members that it skipped because of `retains`."""
    queue = store.queue(batch.queue)
    for job in _members(store, batch, dead=True):
        queue.reindex(job)


def _cancel(store: StoreState, batch_id: int) -> int:
    batch = store.batches.get(batch_id)
    if batch is None:
        return 0
    member_queue, callback_queue = store.queue(batch.queue), store.queue(batch.callback_queue)
    pending = [(member_queue, job) for job in _members(store, batch, dead=False) if job.state == "pending"]
    count = len(pending)
    if batch.callback_id in callback_queue.jobs and callback_queue.jobs[batch.callback_id].state == "pending":
        pending.append((callback_queue, callback_queue.jobs[batch.callback_id]))
    for queue, job in pending:
        check_unlocked(store, ("job", queue.name, job.id))

    _finish(store, batch)
    for queue, job in pending:
        queue.remove(job)
        queue.release_key(job)
    return count


def _maintain(store: StoreState, prune: bool) -> int | None:
    for batch in store.batch_retention.pop_until(store.now) if prune else ():
        callback = store.queue(batch.callback_queue).jobs.get(batch.callback_id or 0)
        if callback is not None and callback.state != "done":
            store.batch_retention.push(batch, store.now + rules.BATCH_CLEANUP_INTERVAL)
        else:
            del store.batches[batch.id]
            _reschedule_retention(store, batch)
    return store.now + rules.BATCH_CLEANUP_INTERVAL if store.batches else None


def _get(store: StoreState, batch_id: int) -> BatchRow | None:
    return _to_row(store, store.batches[batch_id]) if batch_id in store.batches else None


def _find(store: StoreState, name: str | None, limit: int, before: int | None) -> list[BatchRow]:
    ids = (
        batch.id
        for batch in store.batches.values()
        if name in (None, batch.name) and (before is None or batch.id < before)
    )
    return [_to_row(store, store.batches[batch_id]) for batch_id in heapq.nlargest(limit, ids)]


def _to_row(store: StoreState, batch: Batch) -> BatchRow:
    live, dead = _members(store, batch, dead=False), _members(store, batch, dead=True)
    return convert(batch, BatchRow, open=len(live), dead=len(dead))
