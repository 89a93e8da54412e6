"""The queue gauges for Prometheus. Unlike a worker's, they still exist when the workers are scaled to zero."""

from __future__ import annotations

from starlette.responses import Response

from rota.client import conversions
from rota.engines.base.pipeline import raise_first
from rota.engines.protocol import Calls, QueueEngine
from rota.model import rules
from rota.model.rows import GroupRow, StatsRow
from rota.utils.threads import to_thread
from rota.web.context import Context
from rota.worker.observability.prometheus import CONTENT_TYPE, MAX_PAUSED_GROUPS, QueueCollector, exposition


async def queue_gauges(context: Context) -> Response:
    """Report every queue that has jobs, options or a worker."""
    store = context.store
    queues = {queue.name: store.queue(queue.name).context.engine for queue in await store.overview()}
    reads = [_count(queue) for queue in queues.values()]
    counts = raise_first(await to_thread(lambda: store.session.engine.pipeline(reads)))
    stats, runnable, paused = {}, {}, {}
    for name, (row, unblocked, paused_groups) in zip(queues, counts, strict=True):
        stats[name] = conversions.queue_stats(row)
        runnable[name] = rules.runnable(row, unblocked)
        paused[name] = len(paused_groups)
    live = [worker for worker in await store.workers() if not worker.lost]
    workers = {name: sum(name in worker.queues for worker in live) for name in stats}
    return Response(exposition(QueueCollector(stats, runnable, workers, paused)), media_type=CONTENT_TYPE)


def _count(queue: QueueEngine) -> Calls[tuple[StatsRow, int, list[GroupRow]]]:
    stats = yield queue.stats, ()
    unblocked = yield queue.count_unblocked, ()
    return stats, unblocked, (yield queue.groups, (MAX_PAUSED_GROUPS, None, True))
