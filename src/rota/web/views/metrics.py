"""The queue gauges for Prometheus. Unlike a worker's, they still exist when the workers are scaled to zero."""

from __future__ import annotations

from starlette.responses import Response

from rota.client import conversions
from rota.model import rules
from rota.web.context import Context
from rota.worker.observability.prometheus import CONTENT_TYPE, QueueCollector, exposition


async def queue_gauges(context: Context) -> Response:
    """Report every queue that has jobs, options or a worker."""
    store = context.store
    stats, runnable = {}, {}
    for queue in await store.overview():
        engine = store.queue(queue.name).context.engine
        row = await store.session.engine.call_async(engine.stats)
        stats[queue.name] = conversions.queue_stats(row)
        runnable[queue.name] = rules.runnable(row, await store.session.engine.call_async(engine.count_unblocked))
    live = [worker for worker in await store.workers() if not worker.lost]
    workers = {name: sum(name in worker.queues for worker in live) for name in stats}
    return Response(exposition(QueueCollector(stats, runnable, workers)), media_type=CONTENT_TYPE)
