"""Enqueueing in two steps, as Django's `atomic` block does with a separate store."""

from __future__ import annotations

from typing import Any

from rota.model.rows import NewJob


def reserve(queue: Any, *items: Any) -> list[NewJob]:
    """Return a job with a reserved ID for each payload or `JobSpec`."""
    jobs = queue.context.new_jobs(items)
    ids = queue.context.engine.reserve_ids(jobs)
    return [job._replace(reserved_id=job_id) for job, job_id in zip(jobs, ids, strict=True)]


def store_reserved(queue: Any, *jobs: NewJob) -> list[int]:
    """Enqueue such jobs in one call, and return the IDs that the engine reports."""
    return [result.id for result in queue.context.engine.enqueue(jobs)]


def ids_of(jobs: list[NewJob]) -> list[int | None]:
    return [job.reserved_id for job in jobs]
