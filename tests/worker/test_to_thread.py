"""The `asyncio.to_thread` calls of async tasks. Contract: K4."""

from __future__ import annotations

import asyncio
import functools
import threading
from collections.abc import Iterator
from typing import Any

import pytest

import rota
from rota.worker import policy, watchdog
from rota.worker.runtime import event_loop
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import MEMORY, counts, logged

pytestmark = MEMORY


@pytest.fixture
def proceed(running: Any) -> Iterator[threading.Event]:
    yield (event := threading.Event())
    event.set()


@pytest.mark.parametrize("kind", ["async", "under a plain decorator", "micro-batch"])
def test_timed_out_call_keeps_the_lease(
    store: rota.Store, running: Any, proceed: threading.Event, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(watchdog, "MAX_HUNG_HANDLERS", 1)
    app, cancelled = rota.App(store), threading.Event()

    async def save(items: list[int]) -> None:
        try:
            await asyncio.to_thread(proceed.wait, FOREVER)
        finally:
            cancelled.set()

    options: Any = {"name": "save", "timeout": 0.3, "backoff": FOREVER, "keep_done": 60}
    if kind == "micro-batch":
        job = app.microbatch(size=1, **options)(save).enqueue(1)
    else:
        function = save if kind == "async" else functools.wraps(save)(lambda items: save(items))
        job = app.task(**options)(function).enqueue([1])
    running(app, concurrency=2)
    assert cancelled.wait(WAIT_TIMEOUT)
    # Give the outcome time to be stored, if the worker were not holding it.
    with pytest.raises(TimeoutError):
        job.get(wait=0.4)
    assert job.record().state == "processing"

    proceed.set()
    until(lambda: job.record().state == "pending")
    assert "timed out" in job.record().last_error


def test_held_jobs_free_their_slots_do_not_count_as_hung_and_end_in_time(
    store: rota.Store,
    running: Any,
    proceed: threading.Event,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(watchdog, "MAX_HUNG_HANDLERS", 1)
    monkeypatch.setattr(watchdog, "CANCELLATION_TIMEOUT", FOREVER)
    app = rota.App(store)

    @app.task(timeout=0.05, max_attempts=1)
    async def fetch() -> None:
        await asyncio.to_thread(proceed.wait, FOREVER)

    app.enqueue_many([fetch.item()] * 3)
    last = app.task(lambda: "done", name="last", keep_done=60).enqueue()
    worker = running(app, concurrency=1)
    assert last.get(wait=WAIT_TIMEOUT) == "done"

    monkeypatch.setattr(policy, "MAX_OVERRUN", 0)
    until(lambda: store.queue().stats().dead == 3)
    assert worker.is_alive()
    assert not logged(caplog, "handler_hung")


def test_every_slot_gets_a_thread(store: rota.Store, running: Any) -> None:
    count = 2 * event_loop.MAX_THREADS
    app, barrier = rota.App(store), threading.Barrier(count)

    @app.task(max_attempts=1)
    async def call() -> None:
        await asyncio.to_thread(barrier.wait, WAIT_TIMEOUT)

    app.enqueue_many([call.item()] * count)
    running(app, concurrency=count)
    until(lambda: counts(app).get("acked") == count)


def test_calls_share_threads_if_the_system_has_no_more(store: rota.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    app, start, started = rota.App(store), threading.Thread.start, list[None]()

    def start_only_one(thread: threading.Thread) -> None:
        if thread.name == "asyncio_thread" and (started or started.append(None)):
            raise RuntimeError("can't start new thread")
        start(thread)

    @app.task(max_attempts=1)
    async def call() -> list[int]:
        return await asyncio.gather(*(asyncio.to_thread(int, "1") for _ in range(20)))

    monkeypatch.setattr(threading.Thread, "start", start_only_one)
    job = call.enqueue()
    app.run(burst=True)
    assert job.get(wait=0) == [1] * 20
