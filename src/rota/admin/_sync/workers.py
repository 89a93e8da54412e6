# Generated from _async/workers.py by tools/generate.py. Do not edit.
"""Deciding whether a queue has a worker."""

from __future__ import annotations

from collections.abc import Sequence

from rota.client._sync.queue import Queue
from rota.records import WorkerRecord

_LEASE_SAMPLE_SIZE = 20


def has_worker(queue: Queue, workers: Sequence[WorkerRecord], now: float, *, running: bool = True) -> bool:
    """Return whether anything serves a queue.

    Consumers that call `claim` themselves send no reports, so their leases are the only sign of life.

    Args:
        queue: The queue.
        workers: The store's live and lost workers.
        now: The store's time.
        running: False if the queue is known to have no running jobs, which saves a query.
    """
    if any(queue.name in worker.queues and not worker.lost for worker in workers):
        return True
    lost = {worker.id for worker in workers if worker.lost}
    jobs = queue.jobs("processing", limit=_LEASE_SAMPLE_SIZE, newest_first=True) if running else []
    return any(job.worker_id not in lost and (job.claim_expires_at or now) >= now for job in jobs)
