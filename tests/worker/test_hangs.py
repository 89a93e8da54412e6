"""A call that never returns does not silently stop a queue. Contract: K2, K4."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from typing import Any

import pytest

import rota
from rota.worker import hooks, watchdog
from rota.worker.runtime import event_loop
from support.wait import until
from support.workers import MEMORY, HandlerApp, counts

pytestmark = MEMORY


@pytest.fixture
def proceed(running: Any) -> Iterator[threading.Event]:
    event = threading.Event()
    yield event
    event.set()


def test_hung_to_thread_calls_do_not_exhaust_the_pool(store: rota.Store, running: Any, proceed: Any) -> None:
    app, queue = HandlerApp(store), store.queue("q", max_attempts=1)

    @app.handles("q", name="hang", timeout=0.5, concurrency=1)
    async def hang(payload: Any) -> None:
        await asyncio.gather(*(asyncio.to_thread(proceed.wait) for _ in range(event_loop.MAX_THREADS)))

    @app.handles("q")
    async def healthy(payload: Any) -> None:
        await asyncio.to_thread(int)

    queue.enqueue_many([rota.JobSpec(1, name="hang"), 2])
    running(app)
    until(lambda: counts(app).get("acked") == 1)


def test_blocked_event_loop_stops_the_worker(store: rota.Store, running: Any, proceed: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(watchdog, "BLOCKED_LOOP_TIMEOUT", 0)
    app = HandlerApp(store)

    @app.handles("q", timeout=0.05)
    async def block(payload: Any) -> None:
        proceed.wait()

    run = running(app)
    store.queue("q").enqueue(1)
    until(lambda: app.health().state != "working")
    proceed.set()
    with pytest.raises(RuntimeError, match="event loop is still blocked"):
        run.stop()


def test_hung_hook_does_not_delay_other_hooks(store: rota.Store, running: Any, proceed: Any) -> None:
    app, seen = HandlerApp(store), list[int]()
    app.handles("q")(lambda payload: payload)
    app.on_success(lambda job, result: seen.append(result) if result else proceed.wait())
    store.queue("q").enqueue_many(range(100))
    running(app)
    until(lambda: len(seen) == 99)


def test_worker_stops_if_all_hooks_hang(store: rota.Store, running: Any, proceed: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(hooks, "STUCK_TIMEOUT", 0.1)
    app = HandlerApp(store)
    app.handles("q")(lambda payload: None)
    app.on_success(lambda job, result: proceed.wait())
    run = running(app)
    store.queue("q").enqueue_many(range(hooks.HOOK_THREADS + 1))
    until(lambda: app.health().state != "working")
    proceed.set()
    with pytest.raises(RuntimeError, match="hooks have stopped returning"):
        run.stop()
