"""Calls that a transaction has refused, or that found more than one call cleans. The server undoes nothing."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import rota
from rota import JobSpec
from rota.testing import ManualClock


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def store(valkey_url: str, clock: ManualClock) -> Iterator[Any]:
    with rota.open(valkey_url, clock=clock) as store:
        yield store


def elsewhere(act: Callable[[], Any]) -> Any:
    """Call something outside the block of the open transaction."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(act).result()


def refuse(act: Callable[[], Any]) -> None:
    with pytest.raises(rota.RotaError, match="transaction has"):
        elsewhere(act)


def enqueue_in_transaction(store: Any, queue: Any, *keys: str) -> None:
    with store.transaction() as tx:
        queue.enqueue_many([JobSpec("new", unique_key=key) for key in keys], tx=tx)


@pytest.mark.parametrize("call", ["enqueue", "redrive", "purge"])
def test_a_refused_call_keeps_what_it_has_cleaned(store: Any, clock: ManualClock, call: str) -> None:
    """Otherwise the group would count its lapsed job as running for ever. Contract: Q4, X2."""
    queue = store.queue("mail", max_running_per_group=1)
    dead = queue.enqueue("dead", unique_key="k", unique_for=0)
    queue.claim_one().fail()
    queue.enqueue_many([JobSpec("first", group="ada"), JobSpec("second", group="ada")])
    assert queue.claim_one(visibility=10).payload == "first"
    waiting = queue.enqueue("waiting", unique_key="w", delay=60)

    with store.transaction() as tx:
        queue.enqueue_many([JobSpec("new", unique_key="k"), JobSpec("new", unique_key="w")], tx=tx)
        clock.advance(11)
        if call == "enqueue":
            refuse(lambda: enqueue_in_transaction(store, queue, "k"))
        elif call == "redrive":
            refuse(lambda: queue.redrive([dead]))
        else:
            refuse(queue.purge)
        tx.rollback()

    for payload in ("first", "second"):
        job = queue.claim_one()
        assert job.payload == payload
        assert job.ack()
    assert [job.id for job in queue.jobs("pending")] == [waiting]


def test_a_refused_transaction_leaves_no_job_pinned(store: Any) -> None:
    """One key is free for it, and another one is not. Contract: Q15, X2."""
    queue = store.queue("mail", max_running_per_group=1)
    queue.enqueue_many([JobSpec("a", unique_key="a", group="ada"), JobSpec("b", unique_key="b")])

    with store.transaction() as tx:
        queue.enqueue("new", unique_key="b", tx=tx)
        refuse(lambda: enqueue_in_transaction(store, queue, "a", "b"))

    assert sorted(job.payload for job in queue.claim_batch("worker", 2)) == ["a", "b"]


def test_nobody_starts_a_job_that_a_transaction_replaces(store: Any) -> None:
    """It would run a second time after the commit. Contract: Q10, X2."""
    queue = store.queue("mail")
    job = queue.enqueue("old", unique_key="k", delay=60)

    with store.transaction() as tx:
        assert queue.enqueue("new", unique_key="k", on_conflict="replace", tx=tx) == job
        refuse(lambda: queue.run_now(job))

    assert queue.claim_one().payload == "new"
    assert queue.claim_one() is None


def test_thousands_of_delayed_jobs_of_an_ordered_queue_become_ready_at_once(store: Any, clock: ManualClock) -> None:
    """One call cleans some of them, and the next one must not look for those that have ended. Contract: C8, L5."""
    queue = store.queue("mail", ordered=True)
    queue.enqueue_many([JobSpec(number, group=str(number), delay=10) for number in range(900)])
    clock.advance(10)
    left = 900

    while jobs := queue.claim_batch("worker", 100):
        assert queue.ack_batch(jobs, "worker") == len(jobs)
        left -= len(jobs)
        assert queue.stats().pending == left

    assert left == 0
