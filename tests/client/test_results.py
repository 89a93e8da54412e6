"""Wake-ups for `result` and `watch`, on every engine. Contract: Q16."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any

import pytest

import rota
from rota.engines.sqlite import datagrams
from rota.testing import ManualClock
from support.faults import Faults
from support.forks import fork, join
from support.wait import FOREVER, WAIT_TIMEOUT, until

InThread = Callable[..., Future[Any]]


def set_polling(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    for module in ("_sync.watching", "_async.watching"):
        monkeypatch.setattr(f"rota.client.{module}.MIN_INTERVAL", seconds)
        monkeypatch.setattr(f"rota.client.{module}.MAX_INTERVAL", seconds)


def in_transaction(store: Any, job: Any) -> None:
    with store.transaction() as tx:
        job.ack(tx=tx)


WAYS_TO_FINISH: list[Callable[..., object]] = [
    lambda store, queue, job: job.ack(),
    lambda store, queue, job: job.ack(17),
    lambda store, queue, job: job.fail("no"),
    lambda store, queue, job: queue.cancel(job.id),
    lambda store, queue, job: queue.ack_batch([job], "worker"),
    lambda store, queue, job: queue.ack_batch([job.id], "worker"),
    lambda store, queue, job: in_transaction(store, job),
]


@pytest.mark.parametrize("keep_done", [0, 60])
def test_finishing_a_job_wakes_watchers_in_other_stores(
    open_store: Callable[..., Any],
    url: str,
    in_thread: InThread,
    waits: list[Any],
    monkeypatch: pytest.MonkeyPatch,
    keep_done: int,
) -> None:
    set_polling(monkeypatch, FOREVER)
    monkeypatch.setattr(datagrams, "PEER_CACHE_SECONDS", 0)
    store, other = open_store(url=url), open_store(url=url)
    queue = other.queue("mail")
    for finish in WAYS_TO_FINISH:
        job_id = store.queue("mail").enqueue("x", keep_done=keep_done)
        job = queue.claim_one("worker")
        if not keep_done:
            # On PostgreSQL, a job without a result or progress sends no notification.
            job.progress(0.5)
            assert job.heartbeat()
        records = in_thread(list, store.queue("mail").watch(job_id))
        until(lambda job_id=job_id: job_id in waits)

        finish(other, queue, job)

        assert records.result(WAIT_TIMEOUT)[0].state == "processing"


def test_finishing_a_job_wakes_watchers_in_its_own_store(
    open_store: Callable[..., Any], in_thread: InThread, waits: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """That includes a claim that dead-letters the job, and a batch in which a lost lease comes first."""
    set_polling(monkeypatch, FOREVER)
    clock = ManualClock()
    store = open_store(url="memory://", clock=clock.now)  # Moving the clock itself would wake the watcher.
    queue = store.queue("mail")
    queue.enqueue("lost")
    lost = queue.claim_one()
    assert queue.cancel(lost.id)
    ways: list[Callable[..., object]] = [
        lambda store, queue, job: queue.ack_batch([lost, job]),
        lambda store, queue, job: (clock.advance(3600), queue.claim_one()),
    ]
    for finish in WAYS_TO_FINISH + ways:
        job_id = queue.enqueue("x", max_attempts=1)
        job = queue.claim_one("worker")
        records = in_thread(list, queue.watch(job_id))
        until(lambda job_id=job_id: job_id in waits)

        finish(store, queue, job)

        assert records.result(WAIT_TIMEOUT)[0].state == "processing"


def test_progress_wakes_watchers_in_other_stores(
    open_store: Callable[..., Any],
    url: str,
    in_thread: InThread,
    waits: list[Any],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    set_polling(monkeypatch, FOREVER)
    monkeypatch.setattr(datagrams, "PEER_CACHE_SECONDS", 0)
    store, other = open_store(url=url), open_store(url=url)
    job_id = store.queue("mail").enqueue("x")
    job = other.queue("mail").claim_one("worker")
    records = store.queue("mail").watch(job_id)
    assert next(records).progress is None
    for done in (0.25, 0.5):
        waits.clear()
        record = in_thread(next, records)
        until(lambda: job_id in waits)
        job.progress(done)
        assert job.heartbeat()
        assert record.result(WAIT_TIMEOUT).progress == (done, "")


def test_result_falls_back_to_polling(
    open_store: Callable[..., Any], url: str, in_thread: InThread, waits: list[Any]
) -> None:
    store = open_store(url=url)
    queue = store.queue("mail")
    store.session.notifier.wake = store.session.notifier.wake_local_jobs = lambda *addresses: None
    job_id = queue.enqueue("x", keep_done=60)
    result = in_thread(queue.result, job_id, wait=WAIT_TIMEOUT)
    until(lambda: job_id in waits)

    assert queue.claim_one().ack(17)

    assert result.result(WAIT_TIMEOUT / 2) == 17


@pytest.fixture
def deaf_store(url: str) -> Iterator[rota.Store]:
    """A store that gets no wake-ups."""
    with rota.open(url) as store:
        store.session.notifier.wake_local = lambda *addresses: None
        yield store


@pytest.mark.parametrize("calls_are", ["sync", "async"])
def test_waiting_calls_share_their_polls(
    deaf_store: rota.Store, in_thread: InThread, monkeypatch: pytest.MonkeyPatch, calls_are: str
) -> None:
    """Contract: X8. No wake-up arrives, and the call that polls for the others is the first to return."""
    set_polling(monkeypatch, 0.005)
    store, calls = deaf_store, Faults(deaf_store).calls
    queue = store.queue("mail", keep_done=60)
    ids = queue.enqueue_many(range(4))

    def wait_for_polls(count: int) -> None:
        total = calls["list_jobs"] + count
        until(lambda: calls["list_jobs"] >= total)

    async def wait_for_all() -> list[int]:
        return await asyncio.gather(*(store.as_async().queue("mail").result(id, wait=WAIT_TIMEOUT) for id in ids))

    if calls_are == "sync":
        futures = [in_thread(queue.result, id, wait=WAIT_TIMEOUT) for id in ids]
    else:
        futures = [in_thread(asyncio.run, wait_for_all())]
    until(lambda: calls["watch"] >= len(ids) and calls["list_jobs"] >= 5)
    reads = calls["watch"]
    wait_for_polls(10)
    assert calls["watch"] - reads <= 1

    for id in ids:
        assert queue.claim_one().ack(id)
        if id != ids[-1]:
            wait_for_polls(3)

    results = [future.result(WAIT_TIMEOUT / 2) for future in futures]
    assert results == (ids if calls_are == "sync" else [ids])


@pytest.mark.parametrize("call", ["result", "stream"])
def test_waiting_does_not_reread_the_payload(
    deaf_store: rota.Store, in_thread: InThread, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    """Neither polls nor changes of the job read it. Contract: X8."""
    set_polling(monkeypatch, 0.005)
    faults, replies = Faults(deaf_store), []
    queue = deaf_store.queue("mail", keep_done=60)
    job_id, engine = queue.enqueue("x" * 100_000), queue.context.engine._queue
    faults.fails["watch"] = lambda args: replies.append(engine.watch(*args))
    faults.fails["list_jobs"] = lambda args: replies.append(engine.list_jobs(*args))

    waiting = (
        in_thread(queue.result, job_id, wait=WAIT_TIMEOUT)
        if call == "result"
        else in_thread(list, queue.stream(job_id))
    )
    until(lambda: faults.calls["list_jobs"] >= 3)
    job = queue.claim_one()
    until(lambda: faults.calls["watch"] >= 2)
    assert max(len(str(reply)) for reply in replies.copy()) < 2000
    job.ack("sent")

    assert waiting.result(WAIT_TIMEOUT) == ("sent" if call == "result" else [])
    assert faults.calls["get"] <= 1


def test_a_watch_sees_a_new_payload(store: rota.Store) -> None:
    queue = store.queue("mail")
    records = queue.watch(job_id := queue.enqueue({"to": "ada"}))
    assert next(records).payload == {"to": "ada"}

    queue.update([job_id], payload={"to": "bob"}, priority=1)

    assert next(records).payload == {"to": "bob"}


def test_a_blocked_event_loop_does_not_stop_the_polls_of_others(
    deaf_store: rota.Store, in_thread: InThread, waits: list[Any]
) -> None:
    """Contract: X7."""
    store = deaf_store
    queue = store.queue("mail", keep_done=60)
    second, first = queue.enqueue_many([1, 2])

    async def block() -> object:
        waiting = asyncio.create_task(store.as_async().queue("mail").result(first, wait=WAIT_TIMEOUT))
        await asyncio.to_thread(until, lambda: first in waits)
        other = in_thread(asyncio.run, store.as_async().queue("mail").result(second, wait=WAIT_TIMEOUT))
        until(lambda: second in waits)
        queue.claim_one().ack(17)
        waiting.cancel()
        return other.result(WAIT_TIMEOUT / 2)

    assert asyncio.run(block()) == 17


@pytest.mark.parametrize("engine", ["sqlite", "postgresql"], indirect=True)
@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")
def test_parent_and_child_can_wait_across_a_fork(url: str, in_thread: InThread, waits: list[Any]) -> None:
    with rota.open(url) as store:
        queue = store.queue("mail", keep_done=60)
        first, second = queue.enqueue_many([1, 2])
        result = in_thread(queue.result, first, wait=WAIT_TIMEOUT)
        until(lambda: first in waits)

        def child() -> None:
            assert queue.claim_one().ack("from the child")  # type: ignore[union-attr]
            assert queue.result(second, wait=WAIT_TIMEOUT) == "from the parent"

        running = fork(child)
        assert result.result(WAIT_TIMEOUT) == "from the child"
        assert queue.claim_one(wait=WAIT_TIMEOUT).ack("from the parent")  # type: ignore[union-attr]
        join(running)
