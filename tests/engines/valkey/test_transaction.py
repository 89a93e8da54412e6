"""The locks of open transactions. Redis has no rollback, so a call that they block must leave consistent data."""

from __future__ import annotations

import asyncio
import re
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import chain, repeat, takewhile
from types import SimpleNamespace
from typing import Any

import pytest
import redis

import rota
from rota import JobSpec
from rota.model.rows import Settlement
from rota.testing import ManualClock
from support.valkey import Server
from support.wait import FOREVER, WAIT_TIMEOUT, until


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def store(valkey_url: str, clock: ManualClock) -> Iterator[Any]:
    with rota.open(valkey_url, clock=clock, busy_timeout=0.1) as store:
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


@pytest.mark.parametrize("call", ["claim", "ack", "worker's ack"])
def test_an_expired_lock_frees_the_job_and_aborts_the_commit(
    valkey_server: Server, store: Any, clock: ManualClock, call: str
) -> None:
    """Contract: X2."""
    queue, locks, database = store.queue("mail"), "rota:{store}:queue:mail:locks", store.session.engine.database
    queue.enqueue("x")
    job = queue.claim_one(visibility=10)
    calls = {
        "claim": queue.claim_one,
        "ack": job.ack,
        "worker's ack": lambda: queue.context.engine.settle([Settlement(job.claim, "ack")], skip_locked=True)[0],
    }

    def expire_the_lock_and_call() -> Any:
        for lock in valkey_server.execute("ZRANGE", locks, 0, -1, database=database):
            valkey_server.execute("ZADD", locks, 0, lock, database=database)
        with suppress(rota.EngineBusy):
            return calls[call]()

    transaction = store.session.engine.begin()
    assert transaction.queue(queue.context.engine).settle([Settlement(job.claim, "fail")]) == ["dead"]
    clock.advance(11 if call == "claim" else 0)
    # This process is not really frozen, so it may happen to renew the lock just before the call.
    assert any(expire_the_lock_and_call() for _ in range(3))
    transaction.renew_locks()

    with pytest.raises(rota.TransactionAborted, match="expired"):
        transaction.commit(lambda: None)
    transaction.rollback()
    assert queue.dead_letters() == []


@pytest.mark.parametrize("holder", ["expired", "acked"])
def test_a_reserved_key_outlasts_the_sweep_of_its_last_holder(store: Any, clock: ManualClock, holder: str) -> None:
    """Contract: Q15, X2."""
    queue = store.queue("mail")
    queue.enqueue("old", unique_key="k", unique_for=10, expires=10)
    assert holder == "expired" or queue.claim_one().ack()
    clock.advance(11)

    with store.transaction() as tx:
        job_id = queue.enqueue("new", unique_key="k", tx=tx)
        in_other_thread(queue.sweep_expired)
        assert_busy(lambda: enqueue_in_transaction(store, queue, "k"))

    assert queue.find_key("k") == job_id


def test_a_locked_last_attempt_keeps_its_key_past_the_deadline(store: Any, clock: ManualClock) -> None:
    """Contract: Q15, X2."""
    queue = store.queue("mail", max_attempts=1)
    queue.enqueue("first", unique_key="k")
    job = queue.claim_one(visibility=10)

    with store.transaction() as tx:
        assert job.release(tx=tx)
        clock.advance(11)
        assert in_other_thread(lambda: queue.enqueue("second", unique_key="k")) == job.id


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


def test_waiting_transactions_hold_no_thread_and_can_be_cancelled(valkey_server: Server, valkey_url: str) -> None:
    """Contract: X2."""

    async def enqueue(store: rota.AsyncStore, is_locked: asyncio.Event) -> int:
        await is_locked.wait()
        async with store.transaction() as tx:
            return await tx.enqueue("mail", "waiter", unique_key="k")

    async def main() -> None:
        async with await rota.aopen(valkey_url, pool_size=1, busy_timeout=FOREVER) as store:
            is_locked = asyncio.Event()
            cancelled, *waiters = [asyncio.create_task(enqueue(store, is_locked)) for _ in range(3)]
            async with store.transaction() as tx:
                job_id = await tx.enqueue("mail", "holder", unique_key="k")
                calls = valkey_server.calls()
                is_locked.set()
                await asyncio.to_thread(until, lambda: valkey_server.calls() > calls + 20)
                cancelled.cancel()
                await asyncio.wait([cancelled])
            assert await asyncio.gather(*waiters) == [job_id, job_id]

    asyncio.run(asyncio.wait_for(main(), WAIT_TIMEOUT))


@pytest.fixture
def one_side_gives_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the first waiter give up quickly. With random timeouts, both sides would sometimes give up together."""
    factors = chain([0.05], repeat(1))
    fixed = SimpleNamespace(uniform=lambda low, high: next(factors), random=lambda: 1)
    monkeypatch.setattr("rota.engines.valkey.locks.random", fixed)


@pytest.mark.usefixtures("one_side_gives_up")
def test_an_immediate_retry_gets_out_of_a_deadlock(valkey_url: str) -> None:
    """Contract: X2."""
    both_hold_a_key = threading.Barrier(2)

    def enqueue(keys: str) -> int:
        for aborts in range(2):
            with suppress(rota.TransactionAborted):
                with store.transaction() as tx:
                    tx.enqueue("mail", "first", unique_key=keys[0])
                    if not aborts:
                        both_hold_a_key.wait(WAIT_TIMEOUT)
                    tx.enqueue("mail", "second", unique_key=keys[1])
                return aborts
        raise AssertionError("the retry was deadlocked too")

    with rota.open(valkey_url, busy_timeout=FOREVER) as store, ThreadPoolExecutor() as threads:
        assert sorted(threads.map(enqueue, ["ab", "ba"])) == [0, 1]
        assert store.queue("mail").stats().pending == 2


@pytest.mark.usefixtures("one_side_gives_up")
def test_an_immediate_async_retry_gets_out_of_a_deadlock_with_one_thread(valkey_url: str) -> None:
    """Contract: X2."""

    async def enqueue(store: rota.AsyncStore, keys: str, both_hold_a_key: asyncio.Barrier) -> int:
        for aborts in range(2):
            with suppress(rota.TransactionAborted):
                async with store.transaction() as tx:
                    await tx.enqueue("mail", "first", unique_key=keys[0])
                    if not aborts:
                        await both_hold_a_key.wait()
                    await tx.enqueue("mail", "second", unique_key=keys[1])
                return aborts
        raise AssertionError("the retry was deadlocked too")

    async def main() -> None:
        async with await rota.aopen(valkey_url, pool_size=1, busy_timeout=FOREVER) as store:
            barrier = asyncio.Barrier(2)
            assert sorted(await asyncio.gather(enqueue(store, "ab", barrier), enqueue(store, "ba", barrier))) == [0, 1]
            assert (await store.queue("mail").stats()).pending == 2

    asyncio.run(asyncio.wait_for(main(), WAIT_TIMEOUT))


def test_a_long_line_is_not_a_deadlock(valkey_url: str, clock: ManualClock, monkeypatch: pytest.MonkeyPatch) -> None:
    """Contract: X2. Each transaction has a lock of its own while it waits, and holds the shared one for two seconds."""
    monkeypatch.setattr("rota.engines.valkey.locks.monotonic", clock.now)
    monkeypatch.setattr("rota.engines.valkey.locks.MAX_POLL_INTERVAL", 0.01)

    async def enqueue(store: rota.AsyncStore, number: int) -> None:
        async with store.transaction() as tx:
            await tx.enqueue("mail", number, unique_key=f"receipt {number}")
            await tx.enqueue("mail", number, unique_key="digest", on_conflict="replace")
            clock.advance(2)
            await asyncio.sleep(0.01)

    async def main() -> None:
        async with await rota.aopen(valkey_url, pool_size=1, busy_timeout=FOREVER) as store:
            await asyncio.gather(*(enqueue(store, number) for number in range(12)))
            assert (await store.queue("mail").stats()).pending == 13

    asyncio.run(main())


def test_plain_calls_that_wait_for_a_lock_do_not_delay_its_holder(
    valkey_server: Server, valkey_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Contract: X2."""
    monkeypatch.setattr("rota.engines.valkey.executor.MAX_ATTEMPTS", 400)  # A busy machine can outlast the default.

    async def enqueue(store: rota.AsyncStore, is_locked: asyncio.Event) -> int:
        await is_locked.wait()
        return await store.queue("mail").enqueue("waiter", unique_key="k")

    async def main() -> None:
        async with await rota.aopen(valkey_url, pool_size=1) as store:
            is_locked = asyncio.Event()
            waiters = [asyncio.create_task(enqueue(store, is_locked)) for _ in range(2)]
            async with store.transaction() as tx:
                job_id = await tx.enqueue("mail", "holder", unique_key="k")
                calls = valkey_server.calls()
                is_locked.set()
                await asyncio.to_thread(until, lambda: valkey_server.calls() > calls + 2)
            assert await asyncio.gather(*waiters) == [job_id, job_id]

    asyncio.run(main())


def test_a_call_that_outlives_its_transaction_takes_no_lock(valkey_server: Server, valkey_url: str) -> None:
    """Contract: X2."""

    async def abandon_call(store: rota.AsyncStore, is_locked: asyncio.Event) -> None:
        await is_locked.wait()
        async with store.transaction() as tx:
            calls = valkey_server.calls()
            call = asyncio.create_task(tx.enqueue("mail", "late", unique_key="k"))
            await asyncio.to_thread(until, lambda: valkey_server.calls() > calls + 5)
        with pytest.raises(rota.TransactionError, match="finish every call inside its with block"):
            await call

    async def main() -> None:
        async with await rota.aopen(valkey_url, busy_timeout=FOREVER) as store:
            waiter = asyncio.create_task(abandon_call(store, is_locked := asyncio.Event()))
            async with store.transaction() as tx:
                job_id = await tx.enqueue("mail", "holder", unique_key="k")
                is_locked.set()
                await waiter
            async with store.transaction() as tx:
                assert await tx.enqueue("mail", "in time", unique_key="k") == job_id

    asyncio.run(asyncio.wait_for(main(), WAIT_TIMEOUT))


def test_waiting_for_a_key_does_not_list_the_queues_locks(valkey_url: str) -> None:
    client, marker = redis.from_url(valkey_url.replace("valkey:", "redis:").partition("?")[0]), uuid.uuid4().hex

    def wait() -> None:
        with store.transaction() as waiter:
            try:
                waiter.enqueue("digests", 2, unique_key="digest")
            finally:
                client.echo(marker)  # Before the rollback, which does list them.

    with (
        rota.open(valkey_url, busy_timeout=0.05) as store,
        ThreadPoolExecutor() as threads,
        store.transaction() as holder,
        client,
        client.monitor() as monitor,
    ):
        holder.enqueue("digests", 1, unique_key="digest")
        assert isinstance(threads.submit(wait).exception(WAIT_TIMEOUT), rota.EngineBusy)
        commands = list(takewhile(lambda line: marker not in line, (each["command"] for each in monitor.listen())))
    assert not [command for command in commands if re.fullmatch(r"ZRANGE \S*digests:locks 0 -1", command)]


def test_concurrent_calls_in_one_transaction_take_turns(valkey_url: str) -> None:
    async def gather_signals(store: rota.AsyncStore) -> list[bool]:
        queue = store.queue("orders")
        job_id = await queue.enqueue("order")
        async with store.transaction() as tx:
            return await asyncio.gather(*(queue.signal(job_id, "go", value, tx=tx) for value in range(4)))

    with rota.open(valkey_url) as store, ThreadPoolExecutor(4) as threads:
        queue = store.queue("orders")
        for _ in range(10):
            assert sum(asyncio.run(gather_signals(store.as_async()))) == 1
            job_id = queue.enqueue("order")
            with store.transaction() as tx:
                assert sum(threads.map(partial(queue.signal, job_id, "go", tx=tx), range(4))) == 1
