"""Calls that wait: for jobs and for notifications. Contract: C4, X6, X7, X8."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest

import rota

# Nothing here takes so long, unless a call hangs.
PATIENCE = 60


@pytest.fixture
def in_thread() -> Any:
    """Runs a call in a thread and returns its future."""
    with ThreadPoolExecutor() as threads:
        yield threads.submit


def waiting(store: Any) -> None:
    """Return when a call waits in this store."""
    end = time.monotonic() + PATIENCE
    while not store.session.notifier._waiters:
        assert time.monotonic() < end
        time.sleep(0.001)


@pytest.mark.parametrize(
    "change",
    [
        lambda store, queue, running: queue.enqueue("new"),
        lambda store, queue, running: queue.enqueue_many(["new"]),
        lambda store, queue, running: running.ack(),
        lambda store, queue, running: running.fail(),
        lambda store, queue, running: running.release(),
        lambda store, queue, running: queue.ack_batch([running], "worker"),
        lambda store, queue, running: queue.cancel(running.id),
        lambda store, queue, running: queue.run_now(queue.jobs(name="delayed")[0].id),
        lambda store, queue, running: queue.resume("paused"),
        lambda store, queue, running: store.configure("line", max_running_per_group=2),
        lambda store, queue, running: enqueue_in_transaction(store, queue),
    ],
)
def test_a_waiting_claim_is_woken(
    store: Any, in_thread: Any, change: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Polling is off, so only a wake-up ends the wait."""
    monkeypatch.setattr("rota.client._sync.waiting.POLL", PATIENCE)
    monkeypatch.setattr("rota.client._async.waiting.POLL", PATIENCE)
    queue = store.queue("line", max_running_per_group=1)
    queue.enqueue("running", group="full")
    queue.enqueue("behind it", group="full")
    queue.enqueue("delayed", name="delayed", delay=3600)
    queue.pause("paused")
    queue.enqueue("paused", group="paused")
    running = queue.claim_one("worker")
    claimed: Future[Any] = in_thread(queue.claim_one, wait=PATIENCE)
    waiting(store)

    change(store, queue, running)

    assert claimed.result(PATIENCE / 2) is not None


def enqueue_in_transaction(store: Any, queue: Any) -> None:
    with store.transaction() as tx:
        queue.enqueue("new", tx=tx)


def test_a_job_is_found_without_a_wake_up(store: Any, queue: Any, in_thread: Any) -> None:
    """Contract: X7."""
    store.session.notifier.wake = lambda *addresses: None
    claimed = in_thread(queue.claim_one, wait=PATIENCE)
    waiting(store)

    queue.enqueue("x")

    assert claimed.result(PATIENCE / 2).payload == "x"


def test_a_listener_is_woken(store: Any, in_thread: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rota.client._sync.store.POLL", PATIENCE)
    monkeypatch.setattr("rota.client._async.store.POLL", PATIENCE)
    listener = store.listen("news")
    heard = in_thread(next, listener)
    time.sleep(0.01)

    store.notify("news", "hello")

    assert heard.result(PATIENCE / 2) == "hello"


def test_a_listener_that_nobody_uses_stops_to_receive() -> None:
    with rota.open("memory://") as store:
        listener = store.listen("news")
        assert store.session.notifier._waiters

        del listener

        assert not store.session.notifier._waiters


def test_an_async_store_works_in_one_event_loop_after_another() -> None:
    store = asyncio.run(open_in_memory())

    async def claim_what_a_thread_enqueues(payload: str) -> Any:
        claim = asyncio.create_task(store.queue("mail").claim_one(wait=PATIENCE))
        await asyncio.sleep(0.01)
        await asyncio.to_thread(store.as_sync().queue("mail").enqueue, payload)
        job = await claim
        return job and job.payload

    for payload in ("first", "second"):
        assert asyncio.run(claim_what_a_thread_enqueues(payload)) == payload
    store.as_sync().close()


async def open_in_memory() -> rota.AsyncStore:
    return await rota.aopen("memory://")


def test_a_wait_ends_in_a_test_that_freezes_the_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "monotonic", lambda: 5.0)
    with rota.open("memory://") as store:
        queue = store.queue("mail", keep_done=60)
        assert queue.claim_one(wait=0.01) is None
        with pytest.raises(TimeoutError):
            queue.result(queue.enqueue(1), wait=0.01)
        assert list(store.listen("prices", timeout=0.01)) == []
