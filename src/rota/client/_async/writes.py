"""The part of a queue's calls that reaches the store, which `runtime.write` may postpone until a commit.

The caller has validated and encoded the arguments, so that a mistake is raised before the commit, and a later change to
a payload has no effect.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from rota.client import claims
from rota.client._async import cancellation, leases, runtime, workflows
from rota.client._async.enqueue import store_batch, store_jobs
from rota.client.bound_queue import BoundQueue
from rota.client.transactions import Tx
from rota.errors import OutcomeUnknown, advise_unique_key
from rota.model.rows import NewBatch, NewJob, Settlement


async def enqueue_one(context: BoundQueue, jobs: Sequence[NewJob], tx: Tx) -> list[int]:
    try:
        (result,) = await store_jobs(context, jobs, tx)
    except OutcomeUnknown as error:
        advise_unique_key(error)
        raise
    return [result.id]


async def enqueue_many(context: BoundQueue, jobs: Sequence[NewJob], tx: Tx) -> list[int]:
    return [result.id for result in await store_jobs(context, jobs, tx, is_bulk=True)]


async def start_batch[B](kind: Callable[..., B], context: BoundQueue, jobs: list[NewJob], new: NewBatch, tx: Tx) -> B:
    """`kind` is the class of the handle, since an async caller's write may be made by the blocking API."""
    batch = await store_batch(context, jobs, new, tx)
    return kind(context.session, batch.id, batch.queue, batch.name, context.ambient)


async def ack_batch(context: BoundQueue, jobs: Sequence[claims.ClaimedJob], has_lost_any: bool, tx: Tx) -> int:
    if tx is not None and has_lost_any:
        raise claims.lease_lost()
    return await leases.settle_many(context, [(job, Settlement(job.claim, "ack")) for job in jobs], tx)


async def cancel(context: BoundQueue, job_id: int, tx: Tx) -> bool:
    if tx is not None:
        return await cancellation.cancel_with_descendants(context, job_id, True, tx)
    scope = context.session.autocommit()
    if is_cancelled := await runtime.call(scope.runner, context.engine.cancel, job_id):
        scope.wake(context.address, job_id)
    await workflows.delete_descendants(context, "cancel", [job_id])
    return is_cancelled
