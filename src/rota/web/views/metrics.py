"""The queue gauges for Prometheus. Unlike a worker's, they still exist when the workers are scaled to zero."""

from __future__ import annotations

from starlette.responses import Response

from rota.web.context import Context
from rota.worker.observability.prometheus import CONTENT_TYPE, QueueCollector, exposition


async def queue_gauges(context: Context) -> Response:
    """Report every queue that has jobs, options or a worker."""
    store = context.store
    stats = {queue.name: await store.queue(queue.name).stats() for queue in await store.overview()}
    return Response(exposition(QueueCollector(stats)), media_type=CONTENT_TYPE)
