"""Enqueueing (Q1, Q2, Q15)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rota.core import rules
from rota.core.models import NewJob
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.arrays import numbers, some_numbers, some_texts, texts
from rota.errors import DuplicateJob


def _call(function: str, arguments: int) -> str:
    return f"{{schema}}.{function}({', '.join(['%s'] * arguments)})"


ENQUEUE = Statement(f"SELECT {_call('enqueue', 17)}")
ENQUEUE_MANY = Statement(f"SELECT {_call('enqueue_many', 13)}")
FILL_LINE = Statement(f"SELECT {_call('fill_line', 2)}")
ENQUEUE_WITH_KEYS = Statement(f"SELECT o_ids, o_holder, o_key FROM {_call('enqueue_with_keys', 15)}")


def enqueue(now: int | None, queue: str, job: NewJob) -> Steps[int]:
    """Store a job and return its id, or minus the id of the job that has its key."""
    if job.key is not None:
        return (yield from enqueue_many(now, queue, [job]))[0]
    payload, stamp, group, name, delay, run_at, priority, expires, key, unique_for, _, headers = job
    # fmt: off
    ((job_id,),) = yield ENQUEUE, (
        now, queue, payload, *stamp, group, name, delay, run_at, priority, expires, key, unique_for, headers
    )
    # fmt: on
    if job_id is None:
        raise rules.missing_group(queue)
    found: int = job_id
    return found


def enqueue_many(now: int | None, queue: str, jobs: Sequence[NewJob], *, short: bool = False) -> Steps[list[int]]:
    """Store jobs and return their ids, or minus the ids of the jobs that have their keys.

    ``short``: the transaction ends with this call.
    """
    if not jobs:
        return []
    values, (keys, ttls, on_conflict) = columns(jobs)
    if keys is None:
        ((ids,),) = yield ENQUEUE_MANY, (now, queue, *values, short and any(job.group for job in jobs))
    else:
        ((ids, holder, taken),) = yield ENQUEUE_WITH_KEYS, (now, queue, *values, keys, ttls, on_conflict)
        if holder is not None:
            raise DuplicateJob(queue, taken, holder)
    if ids is None:
        raise rules.missing_group(queue)
    found: list[int] = ids
    return found


def columns(jobs: Sequence[NewJob]) -> tuple[tuple[Any, ...], tuple[Any, ...]]:
    """Return jobs as the last arguments of ``enqueue_many``, and what ``enqueue_with_keys`` takes after them."""
    payload, stamp, group, name, delay, run_at, priority, expires, key, unique_for, on_conflict, headers = map(
        list, zip(*jobs, strict=True)
    )
    numbered = {stamp: number for number, stamp in enumerate(dict.fromkeys(stamp))}
    # fmt: off
    return (
        texts(payload), numbers([value for stamp in numbered for value in stamp]),
        None if len(numbered) == 1 else numbers(map(numbered.__getitem__, stamp)),
        some_texts(group), some_texts(name), some_numbers(delay), some_numbers(run_at), some_numbers(priority),
        some_numbers(expires), some_texts(headers),
    ), (some_texts(key), some_numbers(unique_for), texts(on_conflict))
    # fmt: on


def fill_line(now: int | None, queue: str) -> Steps[None]:
    """Put the next jobs of groups into the line, which the next claims would do otherwise."""
    while (yield FILL_LINE, (now, queue))[0][0]:
        pass
