"""Jobs with a key: how long it is taken, and what happens to a second job."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import wait
from contextlib import nullcontext
from typing import Any

import pytest

from conformance.suite.fixtures import PATIENCE, claimed
from rota import JobSpec
from rota.errors import DuplicateJob, EngineBusy
from rota.testing.clock import ManualClock


def test_a_key_is_taken_until_the_first_claim_of_its_job(queue: Any) -> None:
    """Many changes become one run, and none is lost. Contract: Q15."""
    first = queue.enqueue("page 42", unique_key="page-42")
    assert queue.enqueue("page 42 again", unique_key="page-42") == first
    assert queue.find_key("page-42") == first
    assert queue.enqueue("page 43", unique_key="page-43") != first

    assert queue.claim_one().payload == "page 42"
    assert queue.find_key("page-42") is None

    assert queue.enqueue("changed during the run", unique_key="page-42") > first


def test_a_key_with_ttl_0_is_taken_until_its_job_has_ended(queue: Any) -> None:
    """Contract: Q15."""
    first = queue.enqueue("sync", unique_key="sync-ada", unique_for=0)
    job = queue.claim_one()
    assert queue.enqueue("sync", unique_key="sync-ada", unique_for=0) == first
    assert job.retry(delay=60)
    assert queue.enqueue("sync", unique_key="sync-ada", unique_for=0) == first
    assert queue.run_now(first)

    assert queue.claim_one().ack()

    assert queue.enqueue("sync", unique_key="sync-ada", unique_for=0) > first


def test_a_key_with_a_ttl_is_taken_for_at_least_that_long(queue: Any, clock: ManualClock) -> None:
    """It counts from the enqueue. Contract: Q15."""
    first = queue.enqueue("event", unique_key="evt-9", unique_for=86_400)
    assert queue.claim_one().ack()

    clock.advance(86_399.999999)
    assert queue.enqueue("event", unique_key="evt-9", unique_for=86_400) == queue.find_key("evt-9") == first
    clock.advance(0.000001)
    assert queue.find_key("evt-9") is None
    second = queue.enqueue("event", unique_key="evt-9", unique_for=86_400)
    assert second > first

    clock.advance(100_000)
    assert queue.enqueue("event", unique_key="evt-9") == second, "the job has not ended"


def test_a_queue_can_have_a_ttl_for_all_its_keys(store: Any) -> None:
    """Contract: Q1, Q15."""
    queue = store.queue("events", unique_for=60)
    first = queue.enqueue("event", unique_key="evt-9")
    assert queue.claim_one().ack()

    assert queue.enqueue("event", unique_key="evt-9") == first


def test_a_batch_stores_one_job_for_each_key(queue: Any) -> None:
    """Contract: Q15."""
    old = queue.enqueue("old", unique_key="a")

    ids = queue.enqueue_many(
        [JobSpec(1, unique_key="a"), JobSpec(2, unique_key="b"), JobSpec(3), JobSpec(4, unique_key="b")]
    )

    assert (ids[0], ids[1]) == (old, ids[3])
    assert claimed(queue) == ["old", 2, 3]


def test_a_second_job_can_replace_the_waiting_one(queue: Any) -> None:
    """It gets the new payload and ready time. Contract: Q15."""
    id = queue.enqueue("old", unique_key="a", priority=3, delay=60)

    assert queue.enqueue("new", unique_key="a", delay=5, on_conflict="replace") == id

    job = queue.get_job(id)
    assert (job.payload, job.run_at, job.priority) == ("new", 1005, 3)
    assert queue.stats().pending == 1


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_job_for_another_task_cannot_replace_the_waiting_one(store: Any, queue: Any, in_transaction: bool) -> None:
    """Otherwise a task would run with the payload of another one. Contract: Q15."""
    id = queue.enqueue("to ada", unique_key="a", name="send", delay=60)
    with store.transaction() if in_transaction else nullcontext() as tx, pytest.raises(DuplicateJob):
        queue.enqueue("ada", unique_key="a", name="delete", on_conflict="replace", tx=tx)
    assert (queue.get_job(id).name, queue.get_job(id).payload) == ("send", "to ada")


def test_a_second_job_can_be_refused(queue: Any) -> None:
    """Contract: Q15."""
    queue.enqueue("old", unique_key="a")

    with pytest.raises(DuplicateJob, match="'a'"):
        queue.enqueue("new", unique_key="a", on_conflict="raise")

    assert claimed(queue) == ["old"]


def test_a_job_that_no_longer_waits_cannot_be_replaced(queue: Any) -> None:
    """Contract: Q15."""
    queue.enqueue("old", unique_key="a", unique_for=60)
    job = queue.claim_one()
    with pytest.raises(DuplicateJob):
        queue.enqueue("new", unique_key="a", on_conflict="replace")

    assert job.ack()
    with pytest.raises(DuplicateJob):
        queue.enqueue("new", unique_key="a", on_conflict="replace")


def test_an_expired_job_has_no_key(queue: Any, clock: ManualClock) -> None:
    """Swept or not. Contract: Q15."""
    first = queue.enqueue("too late", unique_key="a", expires=10)
    clock.advance(9.999999)
    assert queue.enqueue("new", unique_key="a") == first

    clock.advance(0.000001)
    assert queue.find_key("a") is None
    second = queue.enqueue("new", unique_key="a")

    assert second > first
    queue.sweep_expired()
    assert queue.enqueue("newer", unique_key="a") == second


def test_a_job_that_crashed_in_its_last_attempt_has_no_key(queue: Any, clock: ManualClock) -> None:
    """Whether a claim has made it a dead letter or not. Contract: Q5, Q15."""
    first = queue.enqueue("crashes", unique_key="a", unique_for=0, max_attempts=1)
    assert queue.claim_one("w", visibility=10)
    clock.advance(10)
    assert queue.enqueue("new", unique_key="a", unique_for=0) == first

    clock.advance(0.000001)
    assert queue.find_key("a") is None
    second = queue.enqueue("new", unique_key="a", unique_for=0)

    assert second > first
    assert queue.claim_one("w").payload == "new"
    assert queue.get_job(first).state == "dead"
    assert queue.enqueue("newer", unique_key="a", unique_for=0) == second


def test_a_job_goes_on_without_the_key_that_its_first_claim_freed(queue: Any) -> None:
    """Also after a retry or a redrive. Contract: Q15, D3."""
    first = queue.enqueue("first", unique_key="a")
    assert queue.claim_one().retry(delay=0)
    assert queue.get_job(first).unique_key is None
    second = queue.enqueue("second", unique_key="a", delay=60)
    assert second > first

    assert queue.claim_one().fail()
    assert queue.redrive([first]).ids == [first]

    assert queue.get_job(first).unique_key is None
    assert queue.enqueue("third", unique_key="a") == second


def test_keys_are_unique_in_their_queue(store: Any) -> None:
    """Contract: Q15."""
    assert store.queue("one").enqueue("x", unique_key="a") != store.queue("two").enqueue("x", unique_key="a")


def test_racing_calls_with_one_key_store_one_job(queue: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: Q15."""
    calls = [in_thread(queue.enqueue, n, unique_key="a") for n in range(8)]

    assert len({call.result(PATIENCE) for call in calls}) == 1
    assert queue.stats().pending == 1


def test_a_transaction_sees_its_own_keys(store: Any, queue: Any) -> None:
    """A rollback frees them. Contract: Q15, X1."""
    with store.transaction() as tx:
        queue.enqueue("undone", unique_key="a", tx=tx)
        tx.rollback()
    with store.transaction() as tx:
        first = queue.enqueue("first", unique_key="a", tx=tx)
        assert queue.enqueue("second", unique_key="a", tx=tx) == first
        assert queue.enqueue("third", unique_key="a", on_conflict="replace", tx=tx) == first

    assert claimed(queue) == ["third"]


def test_a_job_that_a_transaction_found_by_its_key_runs_after_the_commit(
    store: Any, queue: Any, in_thread: Callable[..., Any]
) -> None:
    """So its run sees what the transaction changed. Contract: Q15."""
    id = queue.enqueue("page 42", unique_key="page-42")

    with store.transaction() as tx:
        assert queue.enqueue("page 42 again", unique_key="page-42", tx=tx) == id
        claim = in_thread(queue.claim_one)
        wait([claim], timeout=0.05)
        # Either the claim has passed the job over, or it waits for the transaction.
        assert not claim.done() or claim.exception() or claim.result() is None

    try:
        job = claim.result(PATIENCE)
    except EngineBusy:
        job = None
    assert (job or queue.claim_one()).id == id
