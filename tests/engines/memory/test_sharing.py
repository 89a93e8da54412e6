"""Stores that the process shares by name, closing and forks."""

from __future__ import annotations

import itertools
import os
import threading

import pytest

from rota.core.models import JobFilter, NewJob, Settlement
from rota.core.rules import DEFAULT_JOB_OPTIONS
from rota.engines import open_engine
from rota.engines.protocol import Engine, QueueEngine
from rota.errors import StoreClosed
from rota.testing import ManualClock

_names = itertools.count()


@pytest.fixture
def url() -> str:
    """A name that no other test uses."""
    return f"memory://sharing-{next(_names)}"


def job(payload: object = 1, **values: object) -> NewJob:
    return NewJob(payload, DEFAULT_JOB_OPTIONS, **values)  # type: ignore[arg-type]


def test_stores_with_the_same_name_have_the_same_jobs(url: str) -> None:
    first, second = open_engine(url, {}, None), open_engine(url, {}, None)

    first.queue("mail", {}).enqueue(job("shared"))

    assert [claim.payload for claim in second.queue("mail", {}).claim("worker", 9, None, None)] == ["shared"]
    assert first.place == second.place
    first.close()
    second.close()


def test_private_stores_have_jobs_of_their_own(engine: Engine, queue: QueueEngine) -> None:
    queue.enqueue(job())
    other = open_engine("memory://", {}, None)

    assert other.queues() == []
    assert other.place != engine.store_id


def test_each_store_is_closed_alone_and_the_last_one_takes_the_jobs_with_it(url: str) -> None:
    first, second = open_engine(url, {}, None), open_engine(url, {}, None)
    queue, other = first.queue("mail", {}), second.queue("mail", {})
    queue.enqueue(job())

    first.close()
    first.close()
    for operation in (
        lambda: queue.enqueue(job()),
        lambda: queue.claim("worker", 1, None, None),
        queue.stats,
        first.queues,
    ):
        with pytest.raises(StoreClosed, match="closed"):
            operation()
    assert other.stats().pending == 1

    second.close()
    third = open_engine(url, {}, None)
    assert third.queues() == []
    third.close()


def test_stores_with_the_same_name_need_the_same_clock(url: str) -> None:
    clock = ManualClock(5)
    first = open_engine(url, {}, clock.now_microseconds)
    second = open_engine(url, {}, clock.now_microseconds)

    with pytest.raises(ValueError, match="another clock"):
        open_engine(url, {}, None)
    first.close()
    second.close()


def test_a_forked_child_goes_on_with_a_copy(engine: Engine, queue: QueueEngine) -> None:
    """Also if another thread was in the middle of an operation, or has an open transaction."""
    queue.enqueue_many([job("settled in a transaction"), job("free")])
    (claim,) = queue.claim("worker", 1, None, None)
    transaction = engine.begin()
    transaction.queue(queue).settle([Settlement(claim, "ack")], strict=True)
    lock: threading.Lock = engine.data.lock  # type: ignore[attr-defined]

    lock.acquire()
    child = os.fork()
    if not child:
        # No test framework here, and no exception may get out.
        try:
            settled = queue.settle([Settlement(claim, "ack")])
            left = [row.payload for row in queue.jobs(JobFilter(), 9, None)]
            os._exit(0 if (settled, left) == ([True], ["free"]) else 1)
        finally:
            os._exit(2)
    lock.release()
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    transaction.rollback()
    assert queue.stats().processing == 1
