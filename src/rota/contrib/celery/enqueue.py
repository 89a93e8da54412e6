"""Stores the broker's jobs."""

from __future__ import annotations

from rota.client._sync.enqueue import store_jobs
from rota.client._sync.queue import Queue
from rota.client.transactions import Tx
from rota.model.job_spec import JobSpec


def enqueue(queue: Queue, spec: JobSpec, tx: Tx = None) -> None:
    """Like `Queue.enqueue`, but its errors advise neither `tx=` nor `unique_key=`, which Celery's calls do not take."""
    context = queue.context
    if tx is None:
        context.session.check_outside_transaction()
    store_jobs(context, [context.new_job(spec)], tx)
