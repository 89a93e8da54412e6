"""The store's gauges for Prometheus. Unlike a worker's, they still exist when the workers are scaled to zero."""

from __future__ import annotations

from contextlib import suppress

from starlette.responses import Response

from rota.client import conversions
from rota.engines.base.pipeline import raise_first
from rota.engines.protocol import Calls, Engine, QueueEngine
from rota.model import rules, schedule_runs
from rota.model.rows import StatsRow
from rota.model.schedules import read_spec
from rota.utils.threads import to_thread
from rota.web.context import Context
from rota.worker.observability.prometheus import CONTENT_TYPE, QueueCollector, ScheduleCollector, exposition

_PAGE_SIZE = 200


async def queue_gauges(context: Context) -> Response:
    """Report every queue that has jobs, options or a worker, and every schedule that has had a run."""
    store = context.store
    queues = {queue.name: store.queue(queue.name).context.engine for queue in await store.overview()}
    reads = [_count(queue) for queue in queues.values()]
    counts = raise_first(await to_thread(lambda: store.session.engine.pipeline(reads)))
    stats, runnable, paused = {}, {}, {}
    for name, (row, unblocked) in zip(queues, counts, strict=True):
        stats[name] = conversions.queue_stats(row)
        runnable[name] = rules.runnable(row, unblocked)
        paused[name] = row.paused_groups
    live = [worker for worker in await store.workers() if not worker.lost]
    workers = {name: sum(name in worker.queues for worker in live) for name in stats}
    schedules = ScheduleCollector(await to_thread(lambda: _read_schedules(store.session.engine)))
    return Response(exposition(QueueCollector(stats, runnable, workers, paused), schedules), media_type=CONTENT_TYPE)


def _count(queue: QueueEngine) -> Calls[tuple[StatsRow, int]]:
    stats = yield queue.stats, ()
    return stats, (yield queue.count_unblocked, ())


def _read_schedules(engine: Engine) -> dict[str, schedule_runs.Health]:
    records = engine.notes.between(*schedule_runs.NOTE_RANGE)
    health, last = {}, None
    while records and (rows := engine.schedules.page(_PAGE_SIZE, last)):
        for row in rows:
            if record := records.get(schedule_runs.NOTE_PREFIX + schedule_runs.key(row)):
                with suppress(ValueError, OverflowError):  # The Schedules page names one that cannot be read.
                    trigger = read_spec(row).trigger(row.created_at)
                    health[row.name] = schedule_runs.health(row, trigger, record, engine.now())
        last = rows[-1].name
    return health
