"""Deciding whether a queue has a worker, and what each worker is running."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

from rota.client._async import paging, runtime
from rota.client._async.queue import AsyncQueue
from rota.client.async_store import AsyncStore
from rota.model import consumers, rules
from rota.model.rows import RowFilter
from rota.records import RunningJob, WorkerRecord
from rota.utils.units import seconds

_LEASE_SAMPLE_SIZE = 20
_MAX_LEASES = 2_000
_MAX_LISTED = 20


async def has_worker(queue: AsyncQueue, workers: Sequence[WorkerRecord], now: float, *, running: bool = True) -> bool:
    """Return whether anything serves a queue.

    Consumers that call `claim` themselves send no reports, so their leases and recent claims are the signs of life.

    Args:
        queue: The queue.
        workers: The store's live and lost workers.
        now: The store's time.
        running: False if the queue is known to have no running jobs, which saves a query.
    """
    if any(queue.name in worker.queues and not worker.lost for worker in workers):
        return True
    lost = {worker.id for worker in workers if worker.lost}
    where = RowFilter("processing")
    jobs = (await paging.sample(queue.context, where, _LEASE_SAMPLE_SIZE, newest_first=True)).jobs if running else []
    if any(
        job.worker_id not in lost and (job.claim_expires_at is None or seconds(job.claim_expires_at) >= now)
        for job in jobs
    ):
        return True
    engine = queue.context.session.engine
    if await runtime.call(engine, engine.notes.get, consumers.note_name(queue.name)):
        return True
    # A consumer that takes every group in each claim leaves no mark, because its claims come up short.
    if not jobs and (groups := await queue.groups(limit=_LEASE_SAMPLE_SIZE)):
        last_claim = max(group.last_claimed_at or 0 for group in groups)
        last_report = max((worker.seen_at for worker in workers if queue.name in worker.queues), default=0)
        return last_claim > max(now - seconds(consumers.MARK_INTERVAL), last_report + seconds(rules.LOST_AFTER))
    return False


async def current_workers(store: AsyncStore) -> list[WorkerRecord]:
    """List the workers with the jobs whose leases they hold now. Their own reports are up to ten seconds old.

    A lost worker keeps its jobs after their leases have expired, until other workers claim them.
    """
    workers, now = await store.workers(), store.session.engine.now()
    served = {name for worker in workers for name in worker.queues}
    lost = {worker.id for worker in workers if worker.lost}
    abandoned = {name for worker in workers if worker.lost for name in worker.queues}
    leases, unfinished = defaultdict[str | None, list[RunningJob]](list), set()
    for name in abandoned | {queue.name for queue in await store.overview() if queue.running and queue.name in served}:
        rows, cursor = await paging.sample(store.queue(name).context, RowFilter("processing"), _MAX_LEASES)
        for row in rows:
            if (row.claim_expires_at or now) >= now or row.worker_id in lost:
                leases[row.worker_id].append(RunningJob(row.id, name, row.name, seconds(row.claimed_at or now)))
        if cursor is not None:
            unfinished.add(name)

    def with_leases(worker: WorkerRecord) -> WorkerRecord:
        reported = {(job.id, job.since): job for job in worker.running}  # These may have a stack.
        jobs = sorted((reported.get((job.id, job.since), job) for job in leases[worker.id]), key=lambda job: job.since)
        # Beyond its slots, a worker holds prefetched jobs. Celery may acknowledge a task before it starts.
        is_counted = worker.lost or (worker.celery_node is None and unfinished.isdisjoint(worker.queues))
        busy = min(len(jobs), worker.concurrency) if is_counted else worker.busy
        return replace(worker, running=jobs[:_MAX_LISTED], busy=busy)

    return [with_leases(worker) for worker in workers]
