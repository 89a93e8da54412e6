"""Concurrent enqueues share an engine call, but not their failures. Contract: C11, L11, L12."""

from __future__ import annotations

import asyncio
import random
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

import rota
from rota.client import group_commit
from rota.client._async.queue import AsyncQueue
from rota.engines.base import executor
from support import forks
from support.proxy import proxy
from support.telemetry import collected_spans
from support.valkey import Cluster
from support.wait import WAIT_TIMEOUT, until


class Gate:
    """Holds up a handle's first enqueue, so that the following ones gather in one commit."""

    def __init__(self, queue: Any) -> None:
        self.queue, self.async_queue = queue, AsyncQueue(queue.context)
        self.sizes: list[int] = []
        self.open = threading.Event()
        self.before_call: Callable[[], object] = lambda: None
        self._enqueue, queue.context.engine.enqueue = queue.context.engine.enqueue, self._call
        self.threads = ThreadPoolExecutor(20)
        self.first = self.threads.submit(queue.enqueue, "first", group="first")
        until(lambda: self.sizes)

    def _call(self, jobs: Any) -> Any:
        self.sizes.append(len(jobs))
        if len(self.sizes) == 1:
            assert self.open.wait(WAIT_TIMEOUT)
        else:
            self.before_call()
        return self._enqueue(jobs)

    def join(self, enqueue: Callable[..., Any], argument: Any) -> Future[int]:
        """Enqueue in a thread, and wait until the job is in the commit. Racing threads could each open their own."""
        context = self.queue.context
        commits = context.group_commit.get()._latest
        before = len(commits[context.engine, group_commit.ENQUEUES].items)
        future = self.threads.submit(enqueue, argument)
        until(lambda: len(commits[context.engine, group_commit.ENQUEUES].items) == before + 1)
        return future

    def gather(self, *calls: Awaitable[int], cancel: tuple[int, ...] = ()) -> list[Any]:
        async def main() -> list[Any]:
            tasks = [asyncio.ensure_future(call) for call in calls]
            await asyncio.sleep(0)  # Every task joins a commit in its first step.
            for index in cancel:
                tasks[index].cancel()
                await asyncio.wait([tasks[index]])
            self.open.set()
            return await asyncio.gather(*tasks, return_exceptions=True)

        return asyncio.run(main())

    def stored(self) -> dict[int, Any]:
        self.first.result()
        return {job.id: job.payload for job in self.queue.jobs(limit=1000) if job.payload != "first"}


@pytest.fixture(params=["sqlite", "postgres", "valkey"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/rota.db?durability=normal"
    return str(request.getfixturevalue(f"{request.param}_url"))


@pytest.fixture
def durable(url: str) -> Iterator[rota.Store]:
    with rota.open(url) as store:
        yield store


@pytest.fixture
def hold(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(group_commit.ENQUEUES, "max_wait", WAIT_TIMEOUT)


@pytest.fixture
def gate(durable: rota.Store, hold: None) -> Gate:
    return Gate(durable.queue("mail"))


def test_threads_and_event_loops_share_one_call(gate: Gate) -> None:
    futures = [gate.join(gate.queue.enqueue, n) for n in range(3)]
    futures += [gate.join(asyncio.run, gate.async_queue.enqueue(n)) for n in range(3, 6)]
    gate.open.set()

    assert {future.result(): n for n, future in enumerate(futures)} == gate.stored()
    assert gate.sizes == [1, 6]


def test_commits_are_bounded(gate: Gate) -> None:
    ids = gate.gather(*map(gate.async_queue.enqueue, [*range(130), "x" * 20_000]))

    assert set(ids) == gate.stored().keys()
    assert sorted(gate.sizes) == [1, 1, 2, 128]


def test_bad_job_fails_alone(durable: rota.Store, hold: None) -> None:
    gate = Gate(durable.transport("events")._queue)
    enqueue = gate.async_queue.enqueue

    one, bad, two = gate.gather(enqueue(1, group="a"), enqueue("no group"), enqueue(2, group="b"))

    assert isinstance(bad, ValueError)
    assert gate.stored() == {one: 1, two: 2}


def test_duplicate_fails_alone(gate: Gate) -> None:
    enqueue = gate.async_queue.enqueue

    *ids, duplicate = gate.gather(
        enqueue(1),
        enqueue(2),
        asyncio.to_thread(lambda: [gate.queue.enqueue(3, unique_key="key", on_conflict="raise") for _ in range(2)]),
    )

    assert isinstance(duplicate, rota.DuplicateJob)
    assert [gate.stored()[job_id] for job_id in ids] == [1, 2]


@pytest.mark.parametrize("cancelled", [0, 1])
def test_cancelled_task_withdraws_only_its_own_job(gate: Gate, cancelled: int) -> None:
    outcomes = gate.gather(*map(gate.async_queue.enqueue, range(4)), cancel=(cancelled,))

    assert isinstance(outcomes[cancelled], asyncio.CancelledError)
    assert gate.stored() == {job_id: n for n, job_id in enumerate(outcomes) if n != cancelled}
    assert gate.sizes == [1, 3]


def test_blocking_call_on_the_event_loop_does_not_deadlock(gate: Gate) -> None:
    async def block() -> Any:
        gate.open.set()
        return gate.queue.enqueue(1)

    ids = gate.gather(gate.async_queue.enqueue(0), block())

    assert gate.stored() == {ids[0]: 0, ids[1]: 1}


def test_interrupted_sender_leaves_the_outcome_unknown(gate: Gate) -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    gate.before_call = interrupt
    futures = [gate.join(gate.queue.enqueue, n) for n in range(3)]
    gate.open.set()

    assert sorted(type(f.exception()).__name__ for f in futures) == ["KeyboardInterrupt", *["OutcomeUnknown"] * 2]
    gate.before_call = lambda: None
    assert gate.queue.enqueue("usable")


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_child_does_not_send_its_parents_jobs(gate: Gate) -> None:
    future = gate.join(gate.queue.enqueue, "parent")
    forks.join(forks.fork(lambda: gate.queue.enqueue("child")))
    gate.open.set()

    assert future.result()
    assert sorted(gate.stored().values()) == ["child", "parent"]


def test_each_job_keeps_its_trace_context(gate: Gate, monkeypatch: pytest.MonkeyPatch) -> None:
    with collected_spans(monkeypatch):
        gate.gather(*map(gate.async_queue.enqueue, range(3)))

    assert len({job.headers["traceparent"] for job in gate.queue.jobs() if job.payload != "first"}) == 3
    assert gate.sizes == [1, 3]


def test_stuck_call_does_not_hold_up_the_next(durable: rota.Store) -> None:
    gate = Gate(durable.queue("mail"))

    assert gate.queue.enqueue("second")
    assert not gate.first.done()
    gate.open.set()
    gate.first.result()


@pytest.mark.parametrize("engine", ["postgres", "valkey"])
def test_lost_reply_is_reported_to_every_caller(engine: str, request: pytest.FixtureRequest, hold: None) -> None:
    with proxy(request.getfixturevalue(f"{engine}_url")) as network, rota.open(network.url) as store:
        gate = Gate(store.queue("mail"))
        network.cut_reply_to = lambda data: b"lost" in data

        errors = gate.gather(*map(gate.async_queue.enqueue, ["lost"] * 3))

        assert [type(error) for error in set(errors)] == [rota.OutcomeUnknown] * 3
        assert list(gate.stored().values()) == ["lost"] * 3


def test_outage_is_reported_without_a_retry(gate: Gate) -> None:
    def fail() -> None:
        raise rota.EngineUnavailable("the server is down")

    gate.before_call = fail
    errors = gate.gather(*map(gate.async_queue.enqueue, range(3)))

    assert [type(error) for error in errors] == [rota.EngineUnavailable] * 3
    assert gate.sizes == [1, 3]


def test_burst_does_not_queue_for_the_connection_of_an_idle_store(
    postgres_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executor, "IDLE_LOCK_TIMEOUT", WAIT_TIMEOUT)
    waiting = "SELECT count(*) FROM pg_locks WHERE relation = 'rota.jobs'::regclass AND NOT granted"
    with rota.open(postgres_url) as store, ThreadPoolExecutor() as threads, psycopg.connect(postgres_url) as blocker:
        queue = store.queue("mail")
        queue.enqueue("before the pause")
        time.sleep(1.1)
        blocker.execute("LOCK TABLE rota.jobs")
        for count in (1, 2):
            threads.submit(queue.enqueue, count)
            until(lambda count=count: blocker.execute(waiting).fetchone() == (count,))


def test_locked_unique_key_holds_up_no_other_job(postgres_url: str, hold: None) -> None:
    with rota.open(postgres_url) as store, rota.open(postgres_url) as other, ThreadPoolExecutor() as threads:
        queue = store.queue("mail")
        with other.transaction() as tx:
            holder = other.queue("mail").enqueue("holder", unique_key="key", tx=tx)
            blocked = threads.submit(queue.enqueue, "blocked", unique_key="key")
            assert all(threads.map(queue.enqueue, range(20)))
            assert not blocked.done()
        assert blocked.result() == holder


@pytest.mark.long
def test_partitions_on_different_servers(hold: None) -> None:
    with closing(Cluster()) as cluster, rota.open(cluster.url()) as store:
        gate = Gate(store.queue("mail", partitions=8))

        ids = gate.gather(*(gate.async_queue.enqueue(n, group=f"tenant {n}") for n in range(8)))

        assert gate.stored() == {job_id: n for n, job_id in enumerate(ids)}
        assert gate.sizes == [1, 8, *[1] * 8]


@pytest.mark.long
def test_cancellation_under_stress(durable: rota.Store) -> None:
    queue = durable.queue("mail")
    confirmed: dict[int, int] = {}

    async def produce(numbers: range) -> None:
        for n in numbers:
            try:
                async with asyncio.timeout(random.expovariate(50)):
                    confirmed[await AsyncQueue(queue.context).enqueue(n)] = n
            except TimeoutError:
                pass

    async def main(start: int) -> None:
        await asyncio.gather(*(produce(range(first, first + 30)) for first in range(start, start + 600, 30)))

    with ThreadPoolExecutor(6) as threads:
        loops = [threads.submit(asyncio.run, main(start)) for start in (0, 600, 1200)]
        confirmed.update(zip(threads.map(queue.enqueue, range(1800, 2100)), range(1800, 2100), strict=True))
        assert [loop.result() for loop in loops] == [None] * 3

    stored = {job.id: job.payload for job in queue.claim_batch("worker", 5000)}
    assert confirmed.items() <= stored.items()
    assert len(set(stored.values())) == len(stored)


def test_caller_without_a_thread_is_not_told_that_nothing_changed(
    durable: rota.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    queue = durable.queue("mail")

    async def time_out(operation: object) -> None:
        queue.enqueue("from a thread")
        raise rota.EngineBusy("all connections were in use")

    monkeypatch.setattr(durable.session.engine, "call_async", time_out)
    with pytest.raises(rota.OutcomeUnknown):
        asyncio.run(AsyncQueue(queue.context).enqueue("from a task"))

    assert [job.payload for job in queue.jobs()] == ["from a task", "from a thread"]
