"""The locks of open transactions. Redis has no rollback, so a call that they block must leave consistent data."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import rota
from rota import JobSpec
from rota.testing import ManualClock
from support.valkey import Server


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def store(valkey_url: str, clock: ManualClock) -> Iterator[Any]:
    with rota.open(valkey_url, clock=clock) as store:
        yield store


def in_other_thread(action: Callable[[], Any]) -> Any:
    """Run an action outside the current transaction."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(action).result()


def assert_busy(action: Callable[[], Any]) -> None:
    with pytest.raises(rota.EngineBusy, match="open transaction"):
        in_other_thread(action)


def enqueue_in_transaction(store: Any, queue: Any, *keys: str) -> None:
    with store.transaction() as tx:
        queue.enqueue_many([JobSpec("new", unique_key=key) for key in keys], tx=tx)


@pytest.mark.parametrize("call", ["enqueue", "redrive", "purge"])
def test_a_blocked_call_saves_the_timers_that_it_ran(store: Any, clock: ManualClock, call: str) -> None:
    """Otherwise the group would count the expired lease as running forever. Contract: Q4, X2."""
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
            assert_busy(lambda: enqueue_in_transaction(store, queue, "k"))
        elif call == "redrive":
            assert_busy(lambda: queue.redrive([dead]))
        else:
            assert_busy(queue.purge)
        tx.rollback()

    for payload in ("first", "second"):
        job = queue.claim_one()
        assert job.payload == payload
        assert job.ack()
    assert [job.id for job in queue.jobs("pending")] == [waiting]


def test_a_blocked_transaction_leaves_no_locks(store: Any) -> None:
    """Only the second of its two keys is locked. Contract: Q15, X2."""
    queue = store.queue("mail", max_running_per_group=1)
    queue.enqueue_many([JobSpec("a", unique_key="a", group="ada"), JobSpec("b", unique_key="b")])

    with store.transaction() as tx:
        queue.enqueue("new", unique_key="b", tx=tx)
        assert_busy(lambda: enqueue_in_transaction(store, queue, "a", "b"))

    assert sorted(job.payload for job in queue.claim_batch("worker", 2)) == ["a", "b"]


def test_run_now_waits_for_a_transaction_that_replaces_the_job(store: Any) -> None:
    """Otherwise the job would run again after the commit. Contract: Q10, X2."""
    queue = store.queue("mail")
    job = queue.enqueue("old", unique_key="k", delay=60)

    with store.transaction() as tx:
        assert queue.enqueue("new", unique_key="k", on_conflict="replace", tx=tx) == job
        assert_busy(lambda: queue.run_now(job))

    assert queue.claim_one().payload == "new"
    assert queue.claim_one() is None


def test_a_replacement_waits_for_a_transaction_that_locked_the_job(store: Any) -> None:
    """Contract: Q15, X2."""
    queue = store.queue("mail")
    queue.enqueue("old", unique_key="k")

    with store.transaction() as tx:
        queue.enqueue("duplicate", unique_key="k", tx=tx)
        assert_busy(lambda: queue.enqueue("new", unique_key="k", on_conflict="replace"))

    assert [job.payload for job in queue.claim_batch("worker", 5)] == ["old"]


def test_a_purge_that_is_blocked_halfway_does_not_deny_its_changes(store: Any) -> None:
    queue = store.queue("mail")
    queue.enqueue_many([*range(1000), JobSpec("locked", unique_key="k")])

    with store.transaction() as tx:
        queue.enqueue("duplicate", unique_key="k", tx=tx)
        with pytest.raises(rota.OutcomeUnknown, match="partly applied"):
            in_other_thread(queue.purge)

    assert queue.stats().pending == 1


def test_an_expired_lock_frees_the_key_and_aborts_the_commit(valkey_server: Server, store: Any) -> None:
    """Contract: Q15, X1."""
    queue, locks, database = store.queue("mail"), "rota:{store}:queue:mail:locks", store.session.engine.database

    def stall_during_a_transaction() -> None:
        with store.transaction() as tx:
            queue.enqueue("stalled", unique_key="k", tx=tx)
            (lock,) = valkey_server.execute("ZRANGE", locks, 0, -1, database=database)
            valkey_server.execute("ZADD", locks, 0, lock, database=database)
            in_other_thread(lambda: queue.enqueue("other", unique_key="k"))

    with pytest.raises(rota.TransactionAborted):
        stall_during_a_transaction()
    assert [job.payload for job in queue.jobs()] == ["other"]


@pytest.mark.long
def test_locks_are_renewed_while_a_transaction_is_open(store: Any, clock: ManualClock) -> None:
    """Contract: X2."""
    queue = store.queue("mail")
    queue.enqueue("x")
    job = queue.claim_one(visibility=1)

    with store.transaction() as tx:
        job.ack(tx=tx)
        clock.advance(2)
        time.sleep(16)  # Longer than a lock lasts without renewal.
        assert in_other_thread(queue.claim_one) is None

    assert queue.jobs() == []
