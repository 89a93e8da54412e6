"""Leases that run out while another transaction holds the write lock. Contract: X2."""

import asyncio
import sqlite3
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.sqlite import OpenStore

LockOut = Callable[..., None]


@pytest.fixture
def store(open_store: OpenStore) -> rota.Store:
    return open_store(busy_timeout=0)


@pytest.fixture
def job(queue: Any) -> Any:
    queue.enqueue("import")
    return queue.claim_one("holder", visibility=10)


@contextmanager
def write_lock(path: Path) -> Iterator[None]:
    with closing(sqlite3.connect(path, timeout=60, isolation_level=None)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        yield


@pytest.fixture
def lock_out(path: Path, clock: ManualClock) -> LockOut:
    """Hold the write lock for some seconds, while a queue's store keeps asking for it."""

    def lock_out(queue: Any, seconds: float) -> None:
        with write_lock(path):
            for step in [0, *[seconds / 20] * 20]:
                clock.advance(step)
                with pytest.raises(rota.EngineBusy):
                    queue.enqueue("refused")

    return lock_out


@pytest.mark.parametrize("call", ["ack", "heartbeat", "ack in a transaction", "ack after a rollback"])
def test_a_lease_outlasts_a_lock_out(store: rota.Store, queue: Any, job: Any, lock_out: LockOut, call: str) -> None:
    lock_out(queue, 60)

    if call == "ack in a transaction":
        with store.transaction() as tx:
            assert job.ack(tx=tx)
    elif call == "ack after a rollback":
        with store.transaction() as tx:
            tx.rollback()
        assert job.ack()
    else:
        assert getattr(job, call)()


def test_a_long_store_transaction_is_a_lock_out(store: rota.Store, queue: Any, job: Any, clock: ManualClock) -> None:
    with store.transaction(), ThreadPoolExecutor(1) as other_thread:
        for _ in range(20):
            clock.advance(1)
            assert isinstance(other_thread.submit(job.heartbeat).exception(), rota.EngineBusy)

    assert job.ack()


def test_watching_for_commits_is_no_lock_out(store: rota.Store, job: Any, clock: ManualClock) -> None:
    """The notifier polls in the background, so its timing would decide whether a test's lease runs out."""
    engine: Any = store.session.engine
    with store.transaction():
        for _ in range(11):
            clock.advance(1)
            assert engine.connections.writer.data_version() is None

    assert not job.ack()


@pytest.mark.parametrize("idle_for", [0, 11])
def test_another_worker_waits_two_seconds_for_the_holder(
    open_store: OpenStore, job: Any, clock: ManualClock, lock_out: LockOut, idle_for: int
) -> None:
    other = open_store(busy_timeout=0).queue("mail")
    clock.advance(idle_for)
    lock_out(other, 30)

    assert other.claim_one("other") is None
    clock.advance(2)
    assert other.claim_one("other") is None
    clock.advance(0.001)
    assert (other.claim_one("other").attempts, job.ack()) == (2, False)


@pytest.mark.parametrize(
    ("before", "seconds", "after", "is_extended"),
    [(9.9, 0.24, 0, False), (9.9, 0.26, 0, True), (12, 1, 0, True), (12.1, 1, 0, False), (9, 2, 5.1, False)],
)
def test_only_the_leases_that_a_lock_out_has_cost_are_extended(
    queue: Any,
    job: Any,
    clock: ManualClock,
    lock_out: LockOut,
    before: float,
    seconds: float,
    after: float,
    is_extended: bool,
) -> None:
    clock.advance(before)
    lock_out(queue, seconds)
    clock.advance(after)

    assert job.ack() is is_extended


def test_a_lease_that_a_lock_out_has_nearly_used_up_is_extended(
    queue: Any, job: Any, clock: ManualClock, lock_out: LockOut
) -> None:
    lock_out(queue, 9.9)
    queue.enqueue("the first write")
    clock.advance(1)

    assert job.heartbeat()


def test_a_lease_that_a_claim_has_taken_stays_lost(
    open_store: OpenStore, queue: Any, job: Any, lock_out: LockOut
) -> None:
    lock_out(queue, 30)
    successor = open_store().queue("mail").claim_one("never locked out")

    assert (job.ack(), successor.ack()) == (False, True)


def test_frequent_short_lock_outs_let_a_crashed_workers_job_return(
    queue: Any, job: Any, clock: ManualClock, lock_out: LockOut
) -> None:
    claims = []
    for _ in range(14):
        lock_out(queue, 0.3)
        claims.append(queue.claim_one("other"))
        clock.advance(0.6)
        claims.append(queue.claim_one("other"))

    assert [each.id for each in claims if each] == [job.id]


@pytest.mark.parametrize(("seconds", "is_claimed"), [(0.9, True), (30, False)])
def test_an_idle_worker_forgives_a_missed_grace_period_only_after_a_long_lock_out(
    queue: Any, job: Any, clock: ManualClock, lock_out: LockOut, seconds: float, is_claimed: bool
) -> None:
    """During an import in short transactions, each of its claims waits, and comes just after a lease has expired."""
    clock.advance(10.1)
    lock_out(queue, 0.9)
    assert queue.claim_one("idle") is None

    clock.advance(2.1)
    lock_out(queue, seconds)

    assert (queue.claim_one("idle") is not None) is is_claimed


@pytest.mark.long
@pytest.mark.parametrize("is_async", [False, True])
def test_a_worker_keeps_the_jobs_that_its_task_locks_out(path: Path, is_async: bool) -> None:
    app, runs = rota.App(f"sqlite:///{path}", task_defaults={"keep_done": 600}), []
    app.queue("default", visibility=2)

    def hold_lock_twice() -> None:
        runs.append(rota.current_job().id)
        for _ in range(2):
            with write_lock(path):
                time.sleep(3)

    async def in_thread() -> None:
        await asyncio.to_thread(hold_lock_twice)

    result = app.task(in_thread if is_async else hold_lock_twice).enqueue()
    with closing(app):
        app.run(burst=True)

        assert (result.record().state, runs) == ("done", [result.id])
