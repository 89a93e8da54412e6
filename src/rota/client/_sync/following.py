# Generated from _async/following.py by tools/generate.py. Do not edit.
"""Reaching a job by its ID and task name. Each call tries the expected queue, and only a miss searches the store."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext

from rota.client._sync import cancellation, inboxes, runtime, workflows
from rota.client.bound_queue import BoundQueue
from rota.client.open_store import OpenStore
from rota.client.trail import Trail
from rota.client.transactions import Tx
from rota.engines.base.shards import partial_reads
from rota.model import rules
from rota.model.rows import JobRow
from rota.serialization.codecs import to_text

_MAX_SEARCHES = 3


def follow(session: OpenStore, trail: Trail, job_id: int, missed: str, tx: Tx = None) -> bool:
    """Look for a job that is not in the queue `missed`. If it is found, point the trail there and return True."""
    if trail.is_pinned:
        return False
    # Only a move takes an enqueued job elsewhere, and partitions rule that out. So their shards need not be up, and a
    # match there is another job with the same ID, because they number their jobs by themselves.
    with partial_reads() if trail.is_trusted else nullcontext():
        found = _search(session, trail, job_id, missed)
    if trail.is_trusted:
        found = [name for name in found if not _has_partitions(session, missed, name)]
    elif not found and tx is not None:
        # A search sees only what is committed, but the transaction may have enqueued the job itself.
        found = [
            name
            for name in trail.declared_queues()
            if name != missed and _read(BoundQueue(session, name), trail, job_id, tx)
        ]
    if len(found) > 1:
        raise ValueError(f"job {job_id} exists in the queues {found}: use task.using(queue=...).get_result(id)")
    if found:
        trail.queue = found[0]
    return bool(found)


def _search(session: OpenStore, trail: Trail, job_id: int, missed: str) -> list[str]:
    """Return the other queues in which the task has a job with this ID. On Redis, there can be several."""
    engine = session.engine
    for _ in range(_MAX_SEARCHES):
        matches = runtime.call(engine, engine.monitoring.search, job_id, None)
        names = sorted({name for name, _ in matches} - {missed, rules.BINDINGS_QUEUE})
        jobs = {name: runtime.call(engine, BoundQueue(session, name).engine.get, job_id) for name in names}
        if None not in jobs.values():  # Otherwise, the job may have moved on.
            break
    return [name for name, job in jobs.items() if job is not None and trail.has_name(job.name)]


def _has_partitions(session: OpenStore, *queues: str) -> bool:
    options = [runtime.call(session.engine, BoundQueue(session, name).engine.options) for name in queues]
    return any(each.partitions > 1 for each in options)


def _read(queue: BoundQueue, trail: Trail, job_id: int, tx: Tx) -> JobRow | None:
    job = workflows.get_recipient(queue, job_id, tx)
    return job if job is not None and trail.has_name(job.name) else None


def _is_foreign(trail: Trail, job: JobRow | None) -> bool:
    """Return whether a job is another task's.

    A missing one still gets the write. On Redis, a transaction cannot read the jobs that it has enqueued.
    """
    return job is not None and not trail.is_trusted and not trail.has_name(job.name)


def cancel(context: BoundQueue, trail: Trail, job_id: int, force: bool, tx: Tx) -> bool:
    """Cancel a job as `Result.cancel` does."""

    def attempt(queue: BoundQueue) -> bool | None:
        job = workflows.get_recipient(queue, job_id, tx)
        if _is_foreign(trail, job):
            return None
        if runtime.IS_ASYNC and tx is not None:  # Such a transaction's commit cannot cancel the descendants.
            is_cancelled = cancellation.request_cancel(queue, job_id, force=force, tx=tx, job=job)
        else:
            is_cancelled = cancellation.cancel_with_descendants(queue, job_id, force, tx, job)
        trail.is_cancelled |= is_cancelled
        # An unfinished job never refuses, so it has finished or moved since it was read.
        return is_cancelled if is_cancelled or (job and job.finished_at is not None) else None

    return _write(attempt, context, trail, job_id, tx)


def send(context: BoundQueue, trail: Trail, job_id: int, name: str, value: object, key: str | None, tx: Tx) -> bool:
    """Send a signal, or with a `key` a message, as `Result.send` does."""
    text = to_text(context.session.checkpoint_codec, value, context.session.max_payload_bytes)

    def attempt(queue: BoundQueue) -> bool | None:
        if not trail.is_trusted and _is_foreign(trail, workflows.get_recipient(queue, job_id, tx)):
            return None
        if key is not None:
            return inboxes.deliver(queue, job_id, name, key, text, tx)
        return workflows.deliver(queue, job_id, f"signal:{name}", text, tx)

    return _write(attempt, context, trail, job_id, tx)


def _write(
    attempt: Callable[[BoundQueue], runtime.Pending[bool | None]], queue: BoundQueue, trail: Trail, job_id: int, tx: Tx
) -> bool:
    """Repeat a write, which returns `None` if it misses its job, until it is accepted or refused."""
    # A transaction's snapshot can permanently disagree with the search, so the number of tries is limited.
    for _ in range(_MAX_SEARCHES):
        if (answer := attempt(queue)) is not None:
            return answer
        if not follow(queue.session, trail, job_id, queue.name, tx):
            break
        queue = BoundQueue(queue.session, trail.queue)
    return False
