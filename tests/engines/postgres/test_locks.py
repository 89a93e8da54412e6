"""Locks that only matter in a race. An open transaction stands in for the call that is halfway done."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

import rota
from rota.testing import ManualClock
from support.checkpoints import save_checkpoint
from support.postgres import is_blocking
from support.wait import WAIT_TIMEOUT, until

CLAIM = "SELECT rota.claim(%s, 'mail', 'stalled', 1, 0, NULL, NULL, 'any', false, NULL)"
SWEEP = "SELECT rota.sweep(%s, 'mail')"


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1000)


@pytest.fixture
def store(warm_postgres_url: str, clock: ManualClock) -> Iterator[Any]:
    with rota.open(warm_postgres_url, clock=clock) as store:
        yield store


@pytest.fixture
def in_thread(store: Any) -> Iterator[Callable[..., Any]]:
    with ThreadPoolExecutor(1) as thread:
        yield thread.submit


@pytest.mark.parametrize("call", ["ack", "retry", "checkpoint"])
def test_lease_is_checked_after_waiting_for_the_job(store: Any, in_thread: Callable[..., Any], call: str) -> None:
    """Contract: C7, Q6."""
    queue = store.queue("mail")
    queue.enqueue("x")
    job = queue.claim_one()

    def save() -> bool:
        return save_checkpoint(queue.context.engine, job.claim, "step:a", "1")

    with store.transaction() as tx:
        assert job.release(tx=tx)
        late = in_thread(save if call == "checkpoint" else getattr(job, call))
        until(lambda: is_blocking(tx.connection) or late.done())

    # On a slow machine, the call may give up before the commit.
    assert isinstance(late.exception(WAIT_TIMEOUT), rota.EngineBusy) or late.result() is False
    assert queue.claim_one().attempts == 1


def test_replacement_waits_for_a_job_that_is_being_released(store: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: C7, Q15."""
    queue = store.queue("mail")
    queue.enqueue("old", unique_key="k")
    job = queue.claim_one()

    with store.transaction() as tx:
        assert job.release(tx=tx)
        replacement = in_thread(queue.enqueue, "new", unique_key="k", on_conflict="replace")
        until(lambda: is_blocking(tx.connection) or replacement.done())

    assert replacement.result(WAIT_TIMEOUT) == job.id
    assert queue.claim_one().payload == "new"


def test_bulk_enqueue_takes_its_keys_in_order(store: Any, in_thread: Callable[..., Any]) -> None:
    """If it held "b" while it waited for "a", the two transactions would deadlock. Contract: Q15, X2."""
    queue = store.queue("mail")

    def enqueue_both() -> list[int]:
        with store.transaction() as other:
            return queue.enqueue_many([rota.JobSpec("late", unique_key=key) for key in "ba"], tx=other)

    with store.transaction() as tx:
        first = queue.enqueue("x", unique_key="a", tx=tx)
        both = in_thread(enqueue_both)
        until(lambda: is_blocking(tx.connection))
        second = queue.enqueue("x", unique_key="b", tx=tx)

    assert both.result(WAIT_TIMEOUT) == [second, first]


@pytest.mark.parametrize("limit", [{"max_running": 1}, {"rate": "1/m"}, {"max_running_per_group": 1}], ids=str)
def test_limit_holds_against_an_uncommitted_claim(
    store: Any, clock: ManualClock, in_thread: Callable[..., Any], limit: dict[str, Any]
) -> None:
    """Contract: K8, L10."""
    queue, group = store.queue("mail", **limit), "ada" if "max_running_per_group" in limit else None
    queue.enqueue("first", group=group)

    with store.transaction() as tx:
        tx.connection.execute(CLAIM, [clock.now_microseconds()])
        in_thread(queue.enqueue, "urgent", group=group, priority=1).result(WAIT_TIMEOUT)
        assert in_thread(queue.claim_one).result(WAIT_TIMEOUT) is None

    assert [job.payload for job in queue.jobs("processing")] == ["first"]


def test_uncommitted_sweep_holds_up_no_claim_or_sweep(
    store: Any, clock: ManualClock, in_thread: Callable[..., Any]
) -> None:
    """It has locked an idle group, a finished job's waiter and the scan ranges. Contract: C7, Q12."""
    queue = store.queue("mail")
    queue.enqueue("first", group="ada")
    job = queue.claim_one()
    with store.transaction() as tx:
        assert job.ack(tx=tx)
        in_thread(queue.context.engine.watch, job.id).result(WAIT_TIMEOUT)
    assert queue.claim_one() is None
    queue.enqueue("second")
    clock.advance(3600)

    with store.transaction() as tx:
        tx.connection.execute(SWEEP, [clock.now_microseconds()])
        assert in_thread(queue.sweep_expired).result(WAIT_TIMEOUT) == 0
        assert in_thread(queue.claim_one).result(WAIT_TIMEOUT).payload == "second"


def test_late_commit_to_two_queues_is_found_in_both(store: Any, warm_postgres_url: str) -> None:
    """Each sweep compacts the scan ranges of one queue, and must leave the other's. Contract: L11."""
    queues = mail, _ = store.queue("mail"), store.queue("billing")
    with psycopg.connect(warm_postgres_url) as connection:
        for queue in queues:
            queue.enqueue("late", priority=1, tx=connection)
        mail.enqueue("early")
        mail.sweep_expired()
    mail.sweep_expired()

    assert [job.payload for queue in queues for job in queue.claim_batch("worker", 1)] == ["late", "late"]


def test_sweep_keeps_the_waiters_of_live_jobs(store: Any, warm_postgres_url: str) -> None:
    """Without its row, a call that waits for a result would not be woken. Contract: Q16."""
    queue = store.queue("billing")
    job_id = queue.enqueue("charge")
    queue.context.engine.watch(job_id)

    queue.sweep_expired()
    store.queue("mail").sweep_expired()

    with psycopg.connect(warm_postgres_url) as connection:
        assert connection.execute("SELECT job_id FROM rota.job_waiters").fetchall() == [(job_id,)]


def test_late_ack_cannot_rely_on_a_snapshot_from_before_the_next_claim(
    store: Any, clock: ManualClock, warm_postgres_url: str
) -> None:
    """Contract: T3, X2."""
    events = store.transport("events")
    first, _ = events.publish_many([("ada", "first"), ("ada", "second")])
    assert events.claim().job.fail()
    lease = events.claim(visibility=10)
    clock.advance(11)
    store.queue("events").redrive([first])
    assert events.claim(min_priority=99) is None  # This notices the expired lease.

    with psycopg.connect(warm_postgres_url) as connection:
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        connection.execute("SELECT 1")
        assert events.claim().event == "first"
        with pytest.raises(rota.TransactionAborted, match="run it again"):
            events.ack(lease, tx=connection)

        connection.rollback()
        with pytest.raises(rota.LeaseLost):
            events.ack(lease, tx=connection)


def test_a_job_that_renews_its_last_lease_in_a_transaction_keeps_its_key(postgres_url: str) -> None:
    """Contract: Q15."""
    clock = ManualClock()
    with rota.open(postgres_url, clock=clock) as store, rota.open(postgres_url, clock=clock) as producer:
        queue, other = store.queue("reports", max_attempts=1), producer.queue("reports")
        job_id = queue.enqueue(1, unique_key="k")
        job = queue.claim_one("worker", visibility=10)
        with ThreadPoolExecutor(1) as thread, store.transaction() as tx:
            job.heartbeat(60, tx=tx)
            clock.advance(30)
            assert thread.submit(other.enqueue, 2, unique_key="k").result() == job_id

        clock.advance(60)
        assert other.enqueue(3, unique_key="k") != job_id
