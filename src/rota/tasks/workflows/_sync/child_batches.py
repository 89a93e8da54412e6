# Generated from _async/child_batches.py by tools/generate.py. Do not edit.
"""Enqueueing a gather's batches, in the same transaction as the checkpoint that names them.

A transaction takes several round trips, so the gathers that a worker starts at the same time share one.
"""

from __future__ import annotations

import json
from contextvars import Context, copy_context
from typing import Literal, NamedTuple

from rota.client import group_commit
from rota.client._sync import runtime
from rota.client._sync.enqueue import store_batch
from rota.client._sync.transaction import Transaction
from rota.client.bound_queue import BoundQueue
from rota.client.transactions import Tx
from rota.engines.protocol import QueueEngine
from rota.errors import EngineBusy
from rota.model.checkpoints import ChildBatch, Children
from rota.model.rows import NewBatch, NewCheckpoint, NewJob
from rota.tasks.workflows import child_jobs
from rota.tasks.workflows._sync import storage
from rota.tasks.workflows.run import Run

_LONGEST_ID = 2**63 - 1

Planned = list[tuple[BoundQueue, list[NewJob]]]
"""The jobs of each batch, with their queue."""


class _Gather(NamedTuple):
    run: Run
    key: str
    children: Children
    batches: list[tuple[BoundQueue, list[NewJob], NewBatch]]
    is_shielded: bool
    context: Context
    """The workflow's own, so that its children join its trace whichever thread enqueues them."""


def start(run: Run, name: str, children: Children, planned: Planned) -> None:
    """Store the batches and the checkpoint. End the run instead if it has lost its lease, or must not start work."""
    key, context = f"children:{name}", run.job.context
    sizes = [ChildBatch(queue.name, _LONGEST_ID, len(jobs)) for queue, jobs in planned]
    run.progress.check_size(key, json.dumps(children._replace(batches=sizes)))
    storage.flush_output(run.job)
    parent_queue = BoundQueue(context.session, context.name)
    batches = [
        (queue, jobs, parent_queue.new_batch(child_jobs.wake_job(run.job.claim.id, name, index), "settled", name))
        for index, (queue, jobs) in enumerate(planned)
    ]
    gather = _Gather(run, key, children, batches, f"shielded:gather:{name}" in run.stored, copy_context())
    value = None
    characters = sum(len(job.payload) + len(job.headers or "") for _, jobs in planned for job in jobs)
    if characters <= group_commit.MAX_JOB_CHARACTERS:
        value = storage.share_commit(run, _GATHERS, gather)
    if value is None:
        (value,) = _store(context.engine, [gather])
    if not value:
        raise run.suspend()
    run.progress.record_saved(key, value)


def _store(queue: QueueEngine, gathers: list[_Gather]) -> list[str | Literal[False] | None]:
    """Return each gather's checkpoint. If any are refused, nothing is stored: they get False, and the others None."""
    session = gathers[0].run.job.context.session
    try:
        with Transaction(session) as tx:
            saves = [gather.context.run(_store_batches, gather, tx) for gather in gathers]
            scope = session.write_target(tx, runtime.IS_ASYNC)
            # This locks the jobs, so a cancellation is either reported here or will find the children.
            results = runtime.call(scope.runner, scope.bind(queue).save_checkpoints, saves)
            accepted = [
                result == "saved" or (result == "cancelled" and gather.is_shielded)
                for gather, result in zip(gathers, results, strict=True)
            ]
            if not all(accepted):
                tx.rollback()
                return [None if is_accepted else False for is_accepted in accepted]
    except EngineBusy as error:
        if len(gathers) == 1 or not error.job_locked:
            raise
        return [None] * len(gathers)
    return [save.value for save in saves]


def _store_batches(gather: _Gather, tx: Tx) -> NewCheckpoint:
    stored = [
        ChildBatch(queue.name, (store_batch(queue, jobs, batch, tx)).id, len(jobs))
        for queue, jobs, batch in gather.batches
    ]
    return NewCheckpoint(gather.run.job.claim, gather.key, json.dumps(gather.children._replace(batches=stored)))


_GATHERS = group_commit.Kind(lambda queue, gathers: runtime.blocking(_store)(queue, gathers), storage.MAX_COMMIT_WAIT)
