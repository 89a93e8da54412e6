"""Storing validated jobs on behalf of queues, tasks and workflows."""

from __future__ import annotations

from collections.abc import Sequence

from rota import telemetry
from rota.client._async import runtime
from rota.client._async.batch import AsyncBatch
from rota.client.context import QueueContext
from rota.client.session import Tx
from rota.core.models import EnqueueResult, NewBatch, NewJob
from rota.core.notifier import WORKERS


async def store_jobs(context: QueueContext, jobs: Sequence[NewJob], tx: Tx) -> list[EnqueueResult]:
    """Store all of the jobs prepared by `context.new_job`, or none."""
    scope = context.session.scope(tx, runtime.IS_ASYNC)
    if not jobs:
        return []
    with telemetry.ProducerSpan(context.name, jobs) as span:
        results = await runtime.call(scope.runner, scope.bind(context.engine).enqueue, span.jobs)
        span.record_results(results)
    scope.wake(context.address)
    return results


async def store_batch(context: QueueContext, jobs: Sequence[NewJob], batch: NewBatch, tx: Tx) -> AsyncBatch:
    """Store a batch prepared by `context.new_batch`, with its jobs."""
    scope = context.session.scope(tx, runtime.IS_ASYNC)
    if batch.queue == context.name:
        # The handle stores its options once. Repeating them would conflict with a later `store.configure()`.
        batch = batch._replace(options={})
    with telemetry.ProducerSpan(context.name, [*jobs, batch.callback]) as span:
        *members, callback = span.jobs
        batch = batch._replace(callback=callback)
        batch_id = await runtime.call(scope.runner, scope.bind(context.engine).enqueue_batch, members, batch)
    scope.wake(context.address, WORKERS)
    return AsyncBatch(context.session, batch_id, context.name, batch.name)
