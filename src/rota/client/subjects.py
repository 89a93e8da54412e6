"""What a write changes, and what a later call depends on. A framework's open transaction compares the two."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Any, NamedTuple

from rota.model.rows import JobRow, NewBatch, NewJob

if TYPE_CHECKING:
    from rota.records import JobRecord

ANY_QUEUE = ""
"""Stands for the queue of a write that does not know it."""


class Subjects(NamedTuple):
    """Some of the things in a store. Keys and `queue_groups` are pairs of a queue's name and their own."""

    queues: Collection[str] = ()
    unnumbered: Collection[str] = ()
    """Queues with new jobs whose IDs are unknown."""
    jobs: Collection[int] = ()
    signalled: Collection[int] = ()
    """Jobs that get a signal, which changes their steps and waits."""
    keys: Collection[tuple[str, str]] = ()
    replaced_keys: Collection[tuple[str, str]] = ()
    """Keys whose holder is replaced, whichever job that is."""
    groups: Collection[str] = ()
    """Groups with a new job, callback or schedule in any queue."""
    queue_groups: Collection[tuple[str, str]] = ()
    batches: Collection[int] = ()
    schedules: Collection[str] = ()

    def overlaps(self, other: Subjects) -> bool:
        """Return whether any of the other subjects is among these. Only the others are iterated over."""
        return any(each in own for own, others in zip(self, other, strict=True) for each in others)

    def union(self, *others: Subjects) -> Subjects:
        """Return these subjects together with the others."""
        return Subjects._make([*chain(*field)] for field in zip(self, *others, strict=True))


NOTHING = Subjects()

type Footprint = Callable[[Any], Subjects]
"""Returns what a write changes, given its return value, or `None` if it has failed or has yet to be made.

It is a function so that writes outside a framework's transaction do not pay for it.
"""


def of_new_jobs(queue: str, jobs: Sequence[NewJob], ids: Sequence[int] | None = None) -> Subjects:
    """Return what an enqueue changes. `ids` are the stored jobs' IDs, if they are known."""
    if not jobs:
        return NOTHING
    if ids is None:
        ids = [job.reserved_id for job in jobs if job.reserved_id is not None]
    unnumbered = () if ids else (queue,)
    marked = [job for job in jobs if job.unique_key or job.group]
    if not marked:
        return Subjects((queue,), unnumbered, ids)
    groups = {job.group for job in marked if job.group}
    return Subjects(
        (queue,),
        unnumbered,
        ids,
        keys=[(queue, job.unique_key) for job in marked if job.unique_key],
        replaced_keys=[(queue, job.unique_key) for job in marked if job.unique_key and job.on_conflict == "replace"],
        groups=groups,
        queue_groups=[(queue, group) for group in groups],
    )


def of_new_batch(queue: str, jobs: Sequence[NewJob], batch: NewBatch, batch_id: int | None) -> Subjects:
    """Return what starting a batch changes. Without members, its callback is enqueued at once."""
    enqueued = of_new_jobs(queue, jobs) if jobs else of_new_jobs(batch.queue, [batch.callback])
    group = batch.callback.group
    return enqueued.union(Subjects(groups=[group] if group else (), batches=[batch_id] if batch_id else ()))


def of_stored_jobs(queue: str, jobs: Sequence[JobRow | JobRecord]) -> Subjects:
    """Return the subjects through which a write can change these jobs."""
    pending = [job for job in jobs if job.state == "pending"]  # Only these are replaced, or cancelled with a batch.
    return Subjects(
        jobs=[job.id for job in jobs],
        replaced_keys=[(queue, job.unique_key) for job in pending if job.unique_key],
        batches=[job.batch for job in pending if job.batch],
    )
