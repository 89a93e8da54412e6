"""Blocking claims and listeners. Contract: C4, X6, X7, X8."""

from __future__ import annotations

import asyncio
import sqlite3
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import rota
from support.wait import WAIT_TIMEOUT, not_hanging, until


def turn_off_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rota.client._sync.leases.POLL_INTERVAL", WAIT_TIMEOUT)
    monkeypatch.setattr("rota.client._async.leases.POLL_INTERVAL", WAIT_TIMEOUT)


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
        lambda store, queue, running: store.configure("jobs", max_running_per_group=2),
        lambda store, queue, running: enqueue_in_transaction(store, queue),
    ],
)
def test_blocked_claim_is_woken(
    store: Any, in_thread: Any, waits: list[Any], change: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Polling is off, so only a wake-up ends the wait."""
    turn_off_polling(monkeypatch)
    queue = store.queue("jobs", max_running_per_group=1)
    queue.enqueue("running", group="full")
    queue.enqueue("behind it", group="full")
    queue.enqueue("delayed", name="delayed", delay=3600)
    queue.pause("paused")
    queue.enqueue("paused", group="paused")
    running = queue.claim_one("worker")
    claimed: Future[Any] = in_thread(queue.claim_one, wait=WAIT_TIMEOUT)
    until(lambda: waits)

    change(store, queue, running)

    assert claimed.result(WAIT_TIMEOUT / 2) is not None


def enqueue_in_transaction(store: Any, queue: Any) -> None:
    with store.transaction() as tx:
        queue.enqueue("new", tx=tx)


def test_blocked_claim_falls_back_to_polling(store: Any, queue: Any, in_thread: Any, waits: list[Any]) -> None:
    """Contract: X7."""
    store.session.notifier.wake = lambda *addresses: None
    claimed = in_thread(queue.claim_one, wait=WAIT_TIMEOUT)
    until(lambda: waits)

    queue.enqueue("x")

    assert claimed.result(WAIT_TIMEOUT / 2).payload == "x"


def test_blocked_claim_is_woken_by_an_ungrouped_release(
    queue: Any, in_thread: Any, waits: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    turn_off_polling(monkeypatch)
    queue.enqueue("x")
    running = queue.claim_one()
    claimed = in_thread(queue.claim_one, wait=WAIT_TIMEOUT)
    until(lambda: waits)

    assert running.release()

    assert claimed.result(WAIT_TIMEOUT / 2).id == running.id


def test_blocked_claim_sleeps_until_a_job_is_due(open_store: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    turn_off_polling(monkeypatch)
    queue = open_store("memory://").queue("mail")
    queue.enqueue("x", delay=0.05)

    with not_hanging(WAIT_TIMEOUT / 2):
        assert queue.claim_one(wait=WAIT_TIMEOUT).payload == "x"


def test_blocked_claim_waits_in_full_without_spinning(
    open_store: Any, in_thread: Any, waits: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A job that is not due wakes it once. Contract: C4, X8."""
    turn_off_polling(monkeypatch)
    queue, started_at = open_store("memory://").queue("mail"), time.monotonic()
    claimed = in_thread(queue.claim_one, wait=0.2)
    until(lambda: waits or claimed.done())

    queue.enqueue("later", delay=3600)

    assert claimed.result(WAIT_TIMEOUT / 2) is None
    assert time.monotonic() - started_at >= 0.2
    assert len(waits) <= 5


def test_blocked_claim_outlasts_a_lock_unless_its_wait_ends_first(
    open_store: Any, sqlite_file: Path, in_thread: Any, waits: list[Any]
) -> None:
    """Contract: X2, X7."""
    queue = open_store(f"sqlite:///{sqlite_file}?busy_timeout=0.01").queue("mail")
    queue.enqueue("x")

    with closing(sqlite3.connect(sqlite_file)) as writer:
        writer.execute("BEGIN IMMEDIATE")
        claimed = in_thread(queue.claim_one, wait=WAIT_TIMEOUT)
        until(lambda: waits or claimed.done())
        with pytest.raises(rota.EngineBusy):
            in_thread(queue.claim_one, wait=0.01).result(WAIT_TIMEOUT / 2)

    assert claimed.result(WAIT_TIMEOUT).payload == "x"


def test_listener_is_woken(store: Any, in_thread: Any, waits: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rota.client._sync.listener.POLL_INTERVAL", WAIT_TIMEOUT)
    monkeypatch.setattr("rota.client._async.listener.POLL_INTERVAL", WAIT_TIMEOUT)
    listener = store.listen("news")
    received = in_thread(next, listener)
    until(lambda: waits)

    store.notify("news", "hello")

    assert received.result(WAIT_TIMEOUT / 2) == "hello"


def test_garbage_collected_listener_unsubscribes() -> None:
    with rota.open("memory://") as store:
        listener = store.listen("news")
        assert store.session.notifier._waiters

        del listener

        assert not store.session.notifier._waiters


def test_async_store_works_across_event_loops() -> None:
    store = asyncio.run(open_in_memory())

    async def round_trip(payload: str) -> Any:
        claim = asyncio.create_task(store.queue("mail").claim_one(wait=WAIT_TIMEOUT))
        await asyncio.sleep(0.01)
        await asyncio.to_thread(store.as_sync().queue("mail").enqueue, payload)
        job = await claim
        return job and job.payload

    for payload in ("first", "second"):
        assert asyncio.run(round_trip(payload)) == payload
    store.as_sync().close()


async def open_in_memory() -> rota.AsyncStore:
    return await rota.aopen("memory://")


def test_timeouts_expire_while_time_is_frozen(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "monotonic", lambda: 5.0)
    with rota.open("memory://") as store:
        queue = store.queue("mail", keep_done=60)
        assert queue.claim_one(wait=0.01) is None
        with pytest.raises(TimeoutError):
            queue.result(queue.enqueue(1), wait=0.01)
        assert list(store.listen("prices", timeout=0.01)) == []
