"""Transaction atomicity, isolation and savepoints."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import wait
from typing import Any

import pytest

import rota
from conformance.suite.fixtures import TIMEOUT, claimed, drain
from rota.errors import EngineBusy, LeaseLost, TransactionError
from rota.testing.clock import ManualClock


def rolled_back(store: Any, act: Callable[[Any], object]) -> None:
    """Call `act` in a transaction, then roll back by raising."""

    def fail() -> None:
        with store.transaction() as tx:
            act(tx)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()


def test_writes_become_visible_at_commit(store: Any, queue: Any) -> None:
    """Contract: X1."""
    queue.enqueue_many(range(6))
    acked, retried, failed, released, *batch = queue.claim_batch("worker", 6)
    transport = store.transport("events")

    with store.transaction() as tx:
        assert acked.ack(tx=tx)
        assert retried.retry("later", 60, tx=tx)
        assert failed.fail("broken", tx=tx)
        assert released.release(tx=tx)
        assert queue.ack_batch([batch[0], batch[0].id, batch[1].id], "worker", tx=tx) == 2
        queue.enqueue("new", tx=tx)
        queue.enqueue_many(["new", "new"], tx=tx)
        transport.publish("a", "event", tx=tx)
        assert [job.state for job in queue.jobs()] == ["processing"] * 6
        assert tx.committed is False

    assert tx.committed is True
    assert [(job.payload, job.state) for job in queue.jobs()] == [
        (1, "pending"),
        (2, "dead"),
        (3, "pending"),
        *[("new", "pending")] * 3,
    ]
    assert transport.claim().event == "event"


def test_released_and_replaced_jobs_can_expire_before_commit(store: Any, queue: Any, clock: ManualClock) -> None:
    """Contract: X1, Q3, Q12."""
    queue.enqueue("released", expires=10)
    job = queue.claim_one()
    queue.enqueue("waits", unique_key="k", expires=10)

    with store.transaction() as tx:
        job.release(tx=tx)
        queue.enqueue("replaced", unique_key="k", on_conflict="replace", expires=10, tx=tx)
        clock.advance(10)

    assert queue.claim_one() is None
    assert queue.sweep_expired() == 2


def test_ack_by_id_sees_an_uncommitted_heartbeat(store: Any, queue: Any, clock: ManualClock) -> None:
    """Contract: X1, Q9."""
    queue.enqueue("x", visibility=10)
    job = queue.claim_one("worker")

    with store.transaction() as tx:
        job.heartbeat(60, tx=tx)
        clock.advance(20)
        assert queue.ack_batch([job.id], "worker", tx=tx) == 1

    assert queue.jobs() == []


def test_transactional_enqueue_preserves_group_order(store: Any, queue: Any) -> None:
    """Contract: L11, X1."""
    with store.transaction() as tx:
        queue.enqueue_many([rota.JobSpec(number, group="ada") for number in range(3)], tx=tx)

    assert drain(queue) == [0, 1, 2]


@pytest.mark.parametrize("outcome", ["ack", "retry", "release"])
def test_unique_key_survives_an_uncommitted_settlement(store: Any, queue: Any, outcome: str) -> None:
    """While `unique_for` lasts, or if the job is requeued. Contract: Q15, X1."""
    first = queue.enqueue("first", unique_key="k", unique_for=60 if outcome == "ack" else 0)
    job = queue.claim_one()

    with store.transaction() as tx:
        assert getattr(job, outcome)(tx=tx)
        assert queue.enqueue("second", unique_key="k", tx=tx) == first

    assert [job.payload for job in queue.jobs()] == ["first"] * (outcome != "ack")


@pytest.mark.parametrize("outcome", ["ack", "fail", "retry", "release"])
def test_finishing_a_job_frees_its_key_within_the_transaction(store: Any, queue: Any, outcome: str) -> None:
    """On the last attempt, only a release does not finish it. Contract: Q15, X1."""
    first = queue.enqueue("first", unique_key="k", max_attempts=1)
    job = queue.claim_one()

    with store.transaction() as tx:
        assert getattr(job, outcome)(tx=tx)
        holder = queue.enqueue("second", unique_key="k", tx=tx)

    assert (holder == first) == (outcome == "release")
    assert queue.find_key("k") == queue.claim_one().id == holder


def test_rollback_unlocks_a_deduplicated_job(store: Any, queue: Any) -> None:
    """Contract: Q15, X1."""
    first = queue.enqueue("first", unique_key="k", expires=60)
    rolled_back(store, lambda tx: queue.enqueue("second", unique_key="k", tx=tx))
    job = queue.claim_one()
    assert job.id == first
    assert job.release()

    with store.transaction() as tx:
        assert queue.enqueue("second", unique_key="k", tx=tx) == first
        with pytest.raises(LeaseLost):
            job.ack(tx=tx)

    assert claimed(queue) == ["first"]


def test_rollback_undoes_everything(store: Any, queue: Any, clock: ManualClock) -> None:
    """Leases revert to their previous deadlines. Contract: X1, X2."""
    queue.enqueue_many([1, 2, 3])
    jobs = queue.claim_batch("worker", 3, visibility=10)
    before = queue.jobs()

    def act(tx: Any) -> None:
        queue.enqueue("new", tx=tx)
        assert jobs[0].ack(tx=tx)
        assert jobs[1].fail(tx=tx)
        assert jobs[2].heartbeat(100, tx=tx)

    rolled_back(store, act)

    assert queue.jobs() == before
    assert jobs[0].ack()
    clock.advance(10.000001)
    assert not jobs[1].ack()
    assert claimed(queue) == [2, 3]


def test_rollback_undoes_the_calls_of_a_transport(store: Any, transport: Any) -> None:
    """Contract: X1, X2."""
    transport.publish_many([(group, "event") for group in "abc"])
    acked, nacked, renewed = transport.claim_batch(n=3)
    before = store.queue("events").jobs()

    def act(tx: Any) -> None:
        transport.publish("d", "event", tx=tx)
        assert transport.ack(acked, tx=tx)
        assert transport.nack(nacked, tx=tx)
        assert renewed.heartbeat(100, tx=tx)

    rolled_back(store, act)

    assert store.queue("events").jobs() == before


def test_transaction_can_be_rolled_back_inside_its_block(store: Any, queue: Any) -> None:
    """Contract: X1."""
    with store.transaction() as tx:
        queue.enqueue("undone", tx=tx)
        tx.rollback()
        queue.enqueue("after the transaction")
        with pytest.raises(TransactionError, match="has ended"):
            queue.enqueue("too late", tx=tx)

    assert tx.committed is False
    assert claimed(queue) == ["after the transaction"]


def test_savepoint_rolls_back_independently(store: Any, queue: Any) -> None:
    """Contract: X1."""
    queue.enqueue("running")
    job = queue.claim_one()

    def fail(tx: Any) -> None:
        with tx.savepoint():
            queue.enqueue("undone", unique_key="a", tx=tx)
            assert job.fail(tx=tx)
            raise ZeroDivisionError

    with store.transaction() as tx:
        queue.enqueue("before", tx=tx)
        with pytest.raises(ZeroDivisionError):
            fail(tx)
        with tx.savepoint():
            queue.enqueue("after", unique_key="a", tx=tx)
        assert job.ack(tx=tx)

    assert drain(queue) == ["before", "after"]
    assert queue.dead_letters() == []


def test_timestamps_are_taken_at_the_call(store: Any, queue: Any, clock: ManualClock) -> None:
    """Contract: C7, Q15, X1."""
    replaced = queue.enqueue("old", unique_key="k")
    with store.transaction() as tx:
        clock.advance(5)
        job_id = queue.enqueue("x", delay=10, tx=tx)
        queue.enqueue("new", unique_key="k", on_conflict="replace", delay=10, expires=20, tx=tx)
        clock.advance(7)

    job = queue.get_job(job_id)
    assert (job.enqueued_at, job.run_at) == (1005, 1015)
    job = queue.get_job(replaced)
    assert (job.run_at, job.expires_at) == (1015, 1025)


def test_settlements_have_the_time_of_the_call(store: Any, clock: ManualClock) -> None:
    """So do the pauses that they cause. Contract: C7, Q7, R4, X1."""
    queue = store.queue("jobs", on_dead="pause", keep_done=60)
    queue.enqueue_many(rota.JobSpec("x", group=group, max_attempts=1 if group == "c" else 2) for group in "abcde")
    acked, failed, exhausted, retried, released = queue.claim_batch("worker", 5)

    with store.transaction() as tx:
        acked.ack(tx=tx)
        failed.fail(tx=tx)
        exhausted.retry(tx=tx)
        retried.retry(delay=20, pause="group", tx=tx)
        released.release(delay=20, tx=tx)
        clock.advance(5)

    acked, failed, exhausted, retried, released = queue.jobs()
    assert acked.done_at == failed.died_at == failed.failures[0].at == exhausted.died_at == 1000
    assert retried.run_at == released.run_at == 1020
    pauses = [queue.explain(group=job.group) for job in (failed, retried)]
    assert [(pause.since, pause.until) for pause in pauses] == [(1000, None), (1000, 1020)]


def test_calls_that_would_bypass_the_transaction_are_rejected(store: Any, queue: Any) -> None:
    """Reads are allowed. Contract: X1."""
    queue.enqueue("x")
    job = queue.claim_one()

    with store.transaction():
        for call in (lambda: queue.enqueue("y"), queue.claim_one, job.ack, job.heartbeat, queue.sweep_expired):
            with pytest.raises(TransactionError, match="inside an open transaction"):
                call()
        assert [job.payload for job in queue.jobs()] == ["x"]

    assert job.ack()


def test_tasks_and_threads_started_in_a_transaction_cannot_bypass_it(rota_url: str) -> None:
    """Contract: X1."""

    async def main() -> None:
        async with rota.aopen(rota_url) as store:
            queue, outside = store.queue("mail"), asyncio.Event()
            with rota.open(rota_url) as sync_store:
                async with store.transaction():
                    with pytest.raises(TransactionError):
                        await asyncio.create_task(queue.enqueue("task"))
                    with pytest.raises(TransactionError):
                        await asyncio.to_thread(sync_store.queue("mail").enqueue, "thread")

                    async def enqueue_later() -> None:
                        await outside.wait()
                        await queue.enqueue("after the transaction")

                    task = asyncio.create_task(enqueue_later())
                outside.set()
                await task
            assert [job.payload for job in await queue.jobs()] == ["after the transaction"]

    asyncio.run(main())


def test_invalid_tx_is_rejected(open_store: Callable[..., Any], store: Any, queue: Any) -> None:
    """Contract: X4."""
    for invalid in ("connection", 1, object()):
        with pytest.raises(TypeError):
            queue.enqueue("x", tx=invalid)
    with pytest.raises(TransactionError, match="has not begun"):
        queue.enqueue("x", tx=store.transaction())
    other = open_store()
    with other.transaction() as tx, pytest.raises(TransactionError, match="another store"):
        queue.enqueue("x", tx=tx)

    assert queue.jobs() == []


# Settlements


def test_settled_job_is_locked_until_the_transaction_ends(
    store: Any, clock: ManualClock, in_thread: Callable[..., Any]
) -> None:
    """It counts as running, even after both the lease and the job expire. Contract: X2, L3."""
    queue = store.queue("jobs", max_running_per_group=1)
    queue.enqueue("first", group="a", visibility=10, expires=50)
    queue.enqueue("second", group="a")
    job = queue.claim_one()

    with store.transaction() as tx:
        assert job.ack(tx=tx)
        clock.advance(60)
        calls = [in_thread(queue.claim_one), in_thread(queue.sweep_expired), in_thread(queue.cancel, job.id)]
        wait(calls, timeout=0.05)
        assert not calls[0].done() or calls[0].exception() or calls[0].result() is None

    outcomes = [call.exception(TIMEOUT) or call.result() for call in calls]
    # Single-writer engines make other writes wait for the transaction.
    assert outcomes[0] is None or isinstance(outcomes[0], EngineBusy) or outcomes[0].payload == "second"
    assert outcomes[1] == 0 or isinstance(outcomes[1], EngineBusy)
    assert outcomes[2] is False or isinstance(outcomes[2], EngineBusy)
    assert [job.payload for job in queue.jobs()] == ["second"]


def test_heartbeat_skips_locked_jobs(store: Any, queue: Any, in_thread: Callable[..., Any]) -> None:
    """It is neither renewed nor lost. Contract: Q7, X2."""
    queue.enqueue_many([1, 2])
    locked, free = queue.claim_batch("worker", 2)

    with store.transaction() as tx:
        assert locked.ack(tx=tx)
        beats = in_thread(queue.heartbeat_batch, [locked, free])
        wait([beats], timeout=0.05)
        lost_before_the_end = beats.result() if beats.done() and not beats.exception() else []
        tx.rollback()

    assert lost_before_the_end == []
    assert isinstance(beats.exception(TIMEOUT), EngineBusy) or beats.result() == []
    assert locked.ack()
    assert free.ack()


def test_lost_lease_raises_in_a_transaction(store: Any, queue: Any) -> None:
    """This prevents committing a side effect without its ack. Contract: X3."""
    queue.enqueue("x")
    lost = queue.claim_one()
    assert lost.release()

    with store.transaction() as tx:
        for settle in (lost.ack, lost.retry, lost.fail, lost.release, lost.heartbeat):
            with pytest.raises(LeaseLost):
                settle(tx=tx)

    def act() -> None:
        with store.transaction() as tx:
            queue.enqueue("effect", tx=tx)
            lost.ack(tx=tx)

    with pytest.raises(LeaseLost):
        act()
    assert claimed(queue) == ["x"]


def test_one_lost_lease_fails_a_transactional_ack_batch(store: Any, queue: Any) -> None:
    """Contract: X3."""
    queue.enqueue_many([1, 2, 3])
    first, second, lost = queue.claim_batch("worker", 3)
    assert lost.release()
    store.queue("other").enqueue(4)
    foreign = store.queue("other").claim_one("worker")

    with store.transaction() as tx:
        for batch in ([first, second, lost], [first, lost.id], [first.id, second.id, lost.id], [first, foreign]):
            with pytest.raises(LeaseLost):
                queue.ack_batch(batch, "worker", tx=tx)

    assert queue.ack_batch([first, second, lost], "worker") == 2


def test_heartbeat_commits_after_the_old_deadline(store: Any, queue: Any, clock: ManualClock) -> None:
    """Contract: Q7, X2."""
    queue.enqueue("x", group="a")
    job = queue.claim_one(visibility=1)

    with store.transaction() as tx:
        assert job.heartbeat(10, tx=tx)
        clock.advance(5)

    assert queue.claim_one() is None
    assert job.ack()


def test_transaction_sees_its_own_lease_deadline(store: Any, queue: Any, clock: ManualClock) -> None:
    """Contract: X2, Q6."""
    queue.enqueue_many([1, 2])
    one, other = queue.claim_batch("worker", 2, visibility=60)
    with store.transaction() as tx:
        for job in (one, other):
            assert job.heartbeat(5, tx=tx)
        clock.advance(5)
        assert one.ack(tx=tx)
        clock.advance(0.000001)
        with pytest.raises(rota.LeaseLost):
            other.ack(tx=tx)


def test_lease_can_be_settled_only_once_per_transaction(store: Any, queue: Any) -> None:
    """Contract: Q7, X3."""
    queue.enqueue("x")
    job = queue.claim_one()

    with store.transaction() as tx:
        assert job.heartbeat(60, tx=tx)
        assert job.ack(tx=tx)
        for call in (job.ack, job.heartbeat):
            with pytest.raises(LeaseLost):
                call(tx=tx)

    assert queue.jobs() == []


def test_async_transactions_take_turns_with_a_unique_key(rota_url: str) -> None:
    """There are more of them than the store has threads or connections. Contract: Q15, X2."""

    async def enqueue(store: rota.AsyncStore) -> int:
        async with store.transaction() as tx:
            return await tx.enqueue("reports", "rebuild", unique_key="report:7")

    async def enqueue_concurrently(store: rota.AsyncStore) -> set[int]:
        return set(await asyncio.gather(*(enqueue(store) for _ in range(50))))

    with rota.open(rota_url) as store:
        job_ids = asyncio.run(enqueue_concurrently(store.as_async()))
        assert [job.id for job in store.queue("reports").jobs()] == list(job_ids)
