"""Deduplication with unique keys."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import wait
from contextlib import nullcontext
from functools import partial
from typing import Any

import pytest

from conformance.suite.fixtures import TIMEOUT, claimed
from rota import JobSpec
from rota.errors import DuplicateJob, EngineBusy
from rota.testing.clock import ManualClock


@pytest.mark.parametrize("options", [{"unique_until": "start"}, {"on_conflict": "replace"}])
def test_key_can_be_released_at_the_first_claim(queue: Any, options: dict[str, str]) -> None:
    """Contract: Q15."""
    first = queue.enqueue("page 42", unique_key="page-42", **options)
    assert queue.enqueue("page 42 again", unique_key="page-42") == first
    assert queue.find_key("page-42") == first
    assert queue.enqueue("page 43", unique_key="page-43") != first

    assert queue.claim_one().payload == "page 42"
    assert queue.find_key("page-42") is None

    assert queue.enqueue("changed during the run", unique_key="page-42") > first


@pytest.mark.parametrize(
    "options", [{}, {"on_conflict": "replace", "unique_until": "finish"}, {"on_conflict": "replace", "unique_for": 0}]
)
def test_key_is_held_until_the_job_finishes(queue: Any, options: dict[str, Any]) -> None:
    """The holder's options decide that, not the duplicate's. Contract: Q15."""
    first = queue.enqueue("sync", unique_key="sync-ada", **options)
    job = queue.claim_one()
    assert queue.enqueue("sync", unique_key="sync-ada") == first
    assert job.retry(delay=60)
    assert queue.enqueue("sync", unique_key="sync-ada", unique_until="start") == first
    assert queue.run_now(first)

    assert queue.claim_one().ack()

    assert queue.enqueue("sync", unique_key="sync-ada") > first


def test_unique_for_holds_the_key_for_a_minimum_time(queue: Any, clock: ManualClock) -> None:
    """Measured from the enqueue. Contract: Q15."""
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


def test_queue_can_set_a_default_unique_for(store: Any) -> None:
    """Contract: Q1, Q15."""
    queue = store.queue("events", unique_for=60)
    first = queue.enqueue("event", unique_key="evt-9")
    assert queue.claim_one().ack()

    assert queue.enqueue("event", unique_key="evt-9") == first


def test_unique_until_start_overrides_only_the_queues_unique_for(store: Any) -> None:
    """Contract: Q15."""
    queue = store.queue("events", unique_for=60)
    with pytest.raises(ValueError, match=r"unique_until='start'.*unique_for=0"):
        queue.enqueue("event", unique_key="a", unique_until="start", unique_for=0)
    with pytest.raises(ValueError, match=r"unique_until.*'success'"):
        queue.enqueue("event", unique_key="a", unique_until="success")
    queue.enqueue("explicit", unique_key="a", unique_until="start")
    implied = queue.enqueue("implied", unique_key="b", on_conflict="replace")

    assert claimed(queue) == ["explicit", "implied"]
    assert (queue.find_key("a"), queue.find_key("b")) == (None, implied)


def test_enqueue_many_deduplicates(queue: Any) -> None:
    """Contract: Q15."""
    old = queue.enqueue("old", unique_key="a")

    ids = queue.enqueue_many(
        [JobSpec(1, unique_key="a"), JobSpec(2, unique_key="b"), JobSpec(3), JobSpec(4, unique_key="b")]
    )

    assert (ids[0], ids[1]) == (old, ids[3])
    assert claimed(queue) == ["old", 2, 3]


def test_on_conflict_replace_updates_the_pending_job(queue: Any, clock: ManualClock) -> None:
    """It gets the new payload and ready time. Contract: Q15."""
    job_id = queue.enqueue("old", unique_key="a", priority=3, delay=60)

    assert queue.enqueue("new", unique_key="a", delay=5, on_conflict="replace") == job_id

    job = queue.get_job(job_id)
    assert (job.payload, job.run_at, job.priority) == ("new", 1005, 3)
    assert queue.stats().pending == 1
    clock.advance(5)
    assert claimed(queue) == ["new"]


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize(("old", "new"), [(10, 10), (10, None), (None, 10), (60, 10)])
def test_replace_restarts_the_expiry(
    store: Any, queue: Any, clock: ManualClock, in_transaction: bool, old: int | None, new: int | None
) -> None:
    """Contract: Q15."""
    job_id = queue.enqueue("old", unique_key="a", delay=8, expires=old)
    clock.advance(5)
    with store.transaction() if in_transaction else nullcontext() as tx:
        queue.enqueue("new", unique_key="a", delay=8, expires=new, on_conflict="replace", tx=tx)

    clock.advance(9.999999)
    assert queue.sweep_expired() == 0
    assert [job.id for job in queue.peek(1)] == [job_id]
    clock.advance(0.000001)
    assert queue.sweep_expired() == (0 if new is None else 1)


@pytest.mark.parametrize("in_transaction", [False, True])
def test_replace_rejects_a_different_task(store: Any, queue: Any, in_transaction: bool) -> None:
    """Otherwise a task would run with the payload of another one. Contract: Q15."""
    job_id = queue.enqueue("to ada", unique_key="a", name="send", delay=60)
    with store.transaction() if in_transaction else nullcontext() as tx, pytest.raises(DuplicateJob):
        queue.enqueue("ada", unique_key="a", name="delete", on_conflict="replace", tx=tx)
    assert (queue.get_job(job_id).name, queue.get_job(job_id).payload) == ("send", "to ada")


@pytest.mark.parametrize("in_transaction", [False, True])
def test_replaced_message_stays_parked(store: Any, clock: ManualClock, in_transaction: bool) -> None:
    """Contract: Q15."""
    assert store.transport("events").claim() is None
    queue = store.queue("events")
    job_id = queue.enqueue("old", group="ada", unique_key="a", unique_for=100)
    assert queue.claim_one().release(delay=10)

    with store.transaction() if in_transaction else nullcontext() as tx:
        assert queue.enqueue("new", group="ada", unique_key="a", on_conflict="replace", tx=tx) == job_id

    clock.advance(9)
    assert claimed(queue) == []
    clock.advance(2)
    assert claimed(queue) == ["new"]


def test_on_conflict_raise_rejects_a_duplicate(queue: Any) -> None:
    """Contract: Q15."""
    queue.enqueue("old", unique_key="a")

    with pytest.raises(DuplicateJob, match="'a'"):
        queue.enqueue("new", unique_key="a", on_conflict="raise")

    assert claimed(queue) == ["old"]


def test_only_a_pending_job_can_be_replaced(queue: Any) -> None:
    """Contract: Q15."""
    queue.enqueue("old", unique_key="a", unique_for=60)
    job = queue.claim_one()
    with pytest.raises(DuplicateJob):
        queue.enqueue("new", unique_key="a", on_conflict="replace")

    assert job.ack()
    with pytest.raises(DuplicateJob):
        queue.enqueue("new", unique_key="a", on_conflict="replace")


def test_expired_job_releases_its_key(queue: Any, clock: ManualClock) -> None:
    """Even before it is swept. Contract: Q15."""
    first = queue.enqueue("too late", unique_key="a", expires=10)
    clock.advance(9.999999)
    assert queue.enqueue("new", unique_key="a") == first

    clock.advance(0.000001)
    assert queue.find_key("a") is None
    second = queue.enqueue("new", unique_key="a")

    assert second > first
    queue.sweep_expired()
    assert queue.enqueue("newer", unique_key="a") == second


def test_exhausted_job_releases_its_key(queue: Any, clock: ManualClock) -> None:
    """Even before it is dead-lettered. Contract: Q5, Q15."""
    first = queue.enqueue("crashes", unique_key="a", max_attempts=1)
    assert queue.claim_one("w", visibility=10)
    clock.advance(10)
    assert queue.enqueue("new", unique_key="a") == first

    clock.advance(0.000001)
    assert queue.find_key("a") is None
    second = queue.enqueue("new", unique_key="a")

    assert second > first
    assert queue.claim_one("w").payload == "new"
    assert queue.get_job(first).state == "dead"
    assert queue.enqueue("newer", unique_key="a") == second


def test_key_released_by_a_claim_is_not_reacquired(queue: Any) -> None:
    """Neither by a retry nor by a redrive. Contract: Q15, D3."""
    first = queue.enqueue("first", unique_key="a", unique_until="start")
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

    assert len({call.result(TIMEOUT) for call in calls}) == 1
    assert queue.stats().pending == 1


def test_transaction_sees_its_own_keys(store: Any, queue: Any) -> None:
    """A rollback frees them. Contract: Q15, X1."""
    with store.transaction() as tx:
        queue.enqueue("undone", unique_key="a", tx=tx)
        tx.rollback()
    with store.transaction() as tx:
        first = queue.enqueue("first", unique_key="a", tx=tx)
        assert queue.enqueue("second", unique_key="a", tx=tx) == first
        assert queue.enqueue("third", unique_key="a", on_conflict="replace", tx=tx) == first

    assert claimed(queue) == ["third"]


@pytest.mark.parametrize("unique_for", [0, 10, 10.000001])
@pytest.mark.parametrize("is_replaced", [False, True])
def test_transaction_sees_the_expiry_that_it_has_set(
    store: Any, queue: Any, clock: ManualClock, is_replaced: bool, unique_for: float
) -> None:
    """A job that expires frees its own key, unless `unique_for` holds it. Contract: Q15, X1."""
    if is_replaced:
        queue.enqueue_many(JobSpec("old", unique_key=key, unique_for=unique_for) for key in "ab")

    with store.transaction() as tx:
        enqueue = partial(queue.enqueue, "new", unique_for=unique_for, tx=tx)
        expiring = enqueue(unique_key="a", expires=10, on_conflict="replace")
        lasting = enqueue(unique_key="b", on_conflict="replace")
        clock.advance(9.999999)
        assert enqueue(unique_key="a") == expiring
        clock.advance(0.000001)
        holder = enqueue(unique_key="a")
        assert enqueue(unique_key="b") == lasting

    assert (holder == expiring) == (unique_for > 10)
    assert (queue.find_key("a"), queue.find_key("b")) == (holder, lasting)


def test_deduplicated_job_is_locked_until_commit(store: Any, queue: Any, in_thread: Callable[..., Any]) -> None:
    """This ensures that it sees the transaction's writes. Contract: Q15."""
    job_id = queue.enqueue("page 42", unique_key="page-42")

    with store.transaction() as tx:
        assert queue.enqueue("page 42 again", unique_key="page-42", tx=tx) == job_id
        claim = in_thread(queue.claim_one)
        wait([claim], timeout=0.05)
        # Either the claim skipped the job, or it waits for the transaction.
        assert not claim.done() or isinstance(claim.exception(), EngineBusy) or claim.result() is None

    try:
        job = claim.result(TIMEOUT)
    except EngineBusy:
        job = None
    assert (job or queue.claim_one()).id == job_id


def test_dead_job_keeps_its_key_and_can_be_redriven(queue: Any, clock: ManualClock) -> None:
    """It then holds the key until it finishes again. Contract: Q15, D3."""
    job_id = queue.enqueue("export", unique_key="k", unique_for=86400)
    assert queue.claim_one().fail()

    assert queue.enqueue("again", unique_key="k", unique_for=86400) == job_id
    assert queue.redrive([job_id]).keys_taken == 0

    clock.advance(86400)
    queue.sweep_expired()
    assert queue.enqueue("again", unique_key="k") == queue.claim_one().id == job_id


def test_sweeping_a_free_key_leaves_it_held_in_another_queue(store: Any, queue: Any, clock: ManualClock) -> None:
    """Contract: Q15."""
    other = store.queue("other")
    queue.enqueue("finishes", unique_key="k", unique_for=60)
    holder = other.enqueue("waits", unique_key="k", unique_for=60)
    assert queue.claim_one().ack()
    clock.advance(86400)

    queue.sweep_expired()

    assert (queue.find_key("k"), other.find_key("k")) == (None, holder)
    assert other.enqueue("again", unique_key="k") == holder


def test_purging_a_finished_job_does_not_shorten_unique_for(queue: Any) -> None:
    """Contract: Q15."""
    job_id = queue.enqueue("export", unique_key="k", unique_for=60)
    assert queue.claim_one().fail()

    assert queue.purge("dead") == 1

    assert queue.enqueue("again", unique_key="k") == job_id


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("is_finished", [False, True])
@pytest.mark.parametrize("key", ["42", "0B9A3C1E-5D52-4E7B-9C41-2F6A8D7E1B30", "0b9a3c1e5d524e7b9c412f6a8d7e1b30"])
def test_a_bare_id_is_not_shared_between_tasks(
    store: Any, queue: Any, key: str, is_finished: bool, in_transaction: bool
) -> None:
    """Contract: Q15."""
    job_id = queue.enqueue(1, name="invoice", unique_key=key, unique_for=60)
    if is_finished:
        queue.claim_one("worker").ack()

    with store.transaction() if in_transaction else nullcontext() as tx:
        with pytest.raises(DuplicateJob, match=f"as in 'welcome:{key}'") as refusal:
            queue.enqueue(2, name="welcome", unique_key=key, tx=tx)
        assert queue.enqueue(3, name="invoice", unique_key=key, tx=tx) == job_id

    assert (refusal.value.job, refusal.value.is_foreign) == (job_id, True)
    assert claimed(queue) == ([] if is_finished else [1])


@pytest.mark.parametrize(("key", "name"), [("sync:42", "quick"), ("42 ", "quick"), ("42", None)])
def test_other_keys_are_shared(queue: Any, key: str, name: str | None) -> None:
    """Contract: Q15."""
    first = queue.enqueue(1, name="full", unique_key=key)
    assert queue.enqueue(2, name=name, unique_key=key) == first

    queue.cancel(first)
    second = queue.enqueue(3, name=name, unique_key=key)
    assert queue.enqueue(4, name="full", unique_key=key) == second


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("is_finished", [False, True])
def test_an_event_is_no_duplicate_of_another_groups(store: Any, is_finished: bool, in_transaction: bool) -> None:
    """Contract: Q15."""
    transport = store.transport("readings")
    seq = transport.publish("kitchen", "21 C", unique_key="reading-1", unique_for=60)
    if is_finished:
        transport.ack(transport.claim("worker"))

    with store.transaction() if in_transaction else nullcontext() as tx:
        with pytest.raises(DuplicateJob, match="another task or group"):
            transport.publish("cellar", "9 C", unique_key="reading-1", tx=tx)
        assert transport.publish("kitchen", "21 C", unique_key="reading-1", tx=tx) == seq
