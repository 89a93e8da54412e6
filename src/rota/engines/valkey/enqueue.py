"""Enqueueing (Q1, Q2, Q15)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rota.core import rules
from rota.core.models import NewJob
from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey.jobs import has_extras, write_job
from rota.engines.valkey.partitions import id_step
from rota.errors import DuplicateJob

ENQUEUE = Statement("enqueue")
ENQUEUE_PLAIN = Statement("enqueue_plain")
ENQUEUE_SPREAD = Statement("enqueue_spread")


def enqueue_many(
    now: int | None, places: dict[str, list[int]], queue: str, jobs: Sequence[NewJob]
) -> Steps[list[int] | None]:
    """Store jobs and return their ids, or minus the ids of those that have their keys. ``None``: there is no queue.

    ``places`` says which of the jobs go to which partition.
    """
    if len(places) > 1:
        return (yield from _enqueue_spread(now, places, queue, jobs))
    (prefix,) = places
    parts = write_jobs(jobs)
    if any(parts[::2]) or any(map(has_extras, parts[1::2])):
        reply = yield ENQUEUE, (prefix, now, *parts)
    else:
        reply = yield ENQUEUE_PLAIN, (prefix, now, *parts[1::2])
        if isinstance(reply, int):
            step = id_step(prefix)
            return [*range(reply, reply + step * len(jobs), step)]
    if reply is None:
        return None
    return check_stored(queue, reply)


def _enqueue_spread(
    now: int | None, places: dict[str, list[int]], queue: str, jobs: Sequence[NewJob]
) -> Steps[list[int] | None]:
    """Store jobs of several partitions in one step."""
    values: list[Any] = []
    for prefix, positions in places.items():
        parts = write_jobs([jobs[position] for position in positions])
        values += prefix, len(parts), *parts
    replies = yield ENQUEUE_SPREAD, (next(iter(places)), now, *values)
    if replies is None:
        return None
    ids = [0] * len(jobs)
    for positions, reply in zip(places.values(), replies, strict=False):
        for position, job_id in zip(positions, check_stored(queue, reply), strict=True):
            ids[position] = job_id
    return ids


def write_jobs(jobs: Sequence[NewJob], batch: int = 0) -> list[bytes]:
    """Return jobs as the functions take them."""
    return [part for job in jobs for part in write_job(job, batch)]


def check_stored(queue: str, reply: list[Any]) -> list[int]:
    """Return the ids, or raise the error that a function has named instead."""
    if reply and reply[0] == b"no group":
        raise rules.missing_group(queue)
    if reply and reply[0] == b"taken":
        raise DuplicateJob(queue, reply[2].decode(), reply[1])
    return reply
