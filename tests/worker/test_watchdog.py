"""Timeouts, and handlers that cannot be stopped."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import suppress
from typing import Any
from unittest.mock import Mock

import pytest

import rota
from rota.tasks.workflows.progress import Progress
from rota.worker import policy, watchdog
from rota.worker.settler import Settler
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import (
    MEMORY,
    HandlerApp,
    as_style,
    counts,
    logged,
    record,
)

pytestmark = MEMORY


def last_line(job: rota.JobRecord) -> str:
    return (job.last_error or "").rpartition("\n")[2]


def test_async_handler_is_cancelled_at_its_timeout(store: rota.Store) -> None:
    app, queue = HandlerApp(store), store.queue("q", backoff=600)

    @app.handles("q", timeout=0.1)
    async def handle(payload: str) -> None:
        try:
            await asyncio.sleep(FOREVER)
        except asyncio.CancelledError:
            if payload == "re-raises":
                raise

    queue.enqueue_many(["re-raises", "swallows"])
    app.run(burst=True)
    assert [(job.state, last_line(job)) for job in queue.jobs()] == [
        ("pending", "TimeoutError: timed out after 0.1 s")
    ] * 2


@pytest.mark.parametrize("end", ["thread", "limit", "shutdown"])
def test_timed_out_thread_keeps_its_lease_but_not_its_slot(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    """Contract: K4."""
    app, proceed, acks = HandlerApp(store), threading.Event(), list[bool]()
    monkeypatch.setattr(policy, "MAX_OVERRUN", FOREVER)
    app.handles("q", concurrency=1)(lambda payload: None)

    @app.handles("q", name="hang", timeout=0.05)
    def handle(job: rota.Job) -> None:
        assert job.lost.wait(WAIT_TIMEOUT)
        acks.append(job.ack())
        proceed.wait(WAIT_TIMEOUT)

    queue = store.queue("q", max_attempts=1)
    job_id, _ = queue.enqueue_many([rota.JobSpec(1, name="hang"), "healthy"])
    worker = running(app)
    until(lambda: acks and counts(app) == {"acked": 1})
    assert (acks, record(queue, job_id).state, app.health().queues[0].overdue) == ([False], "processing", 1)

    if end == "limit":
        monkeypatch.setattr(policy, "MAX_OVERRUN", 0)
    else:
        proceed.set() if end == "thread" else worker.stop()
    assert until(lambda: last_line(record(queue, job_id))) == "TimeoutError: timed out after 0.05 s"
    proceed.set()


def test_hung_threads_are_replaced_up_to_a_limit(store: rota.Store, running: Any) -> None:
    """Contract: K4."""
    app, proceed, queue = HandlerApp(store, grace=0), threading.Event(), store.queue("q", backoff=0.01)
    app.handles("q", name="hang", timeout=0.05, concurrency=2)(lambda payload: proceed.wait(FOREVER))
    app.handles("q")(lambda payload: None)
    queue.enqueue_many([*[rota.JobSpec(1, name="hang")] * 4, "healthy"])
    run = running(app)
    until(lambda: counts(app).get("acked") == 1)

    queue.enqueue_many([rota.JobSpec(1, name="hang")] * 10)
    run.join()
    proceed.set()
    with pytest.raises(RuntimeError, match="still running after their timeout"):
        run.stop()
    assert queue.stats().processing == 0


@pytest.mark.parametrize("blocks_loop", [True, False])
def test_unstoppable_async_handler_loses_its_job(
    store: rota.Store, running: Any, blocks_loop: bool, monkeypatch: Any, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(policy, "MAX_OVERRUN", 0)
    app, proceed, queue = HandlerApp(store), threading.Event(), store.queue("q", backoff=600)

    @app.handles("q", timeout=0.1)
    async def handle(payload: Any) -> None:
        while not proceed.wait(WAIT_TIMEOUT if blocks_loop else 0):
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0.02)

    job_id = queue.enqueue(1)
    running(app)
    until(lambda: counts(app) == {"retried": 1, "timed_out": 1})
    proceed.set()
    until(lambda: not app.health().queues[0].running)
    assert (record(queue, job_id).state, last_line(record(queue, job_id))) == (
        "pending",
        "TimeoutError: timed out after 0.1 s",
    )
    assert "blocking the event loop" in until(lambda: logged(caplog, "handler_hung"))[0].hint


def test_handler_that_returns_before_the_loop_can_cancel_it_succeeds(store: rota.Store, monkeypatch: Any) -> None:
    monkeypatch.setattr(watchdog, "CANCELLATION_TIMEOUT", WAIT_TIMEOUT)
    app, queue = HandlerApp(store), store.queue("q", keep_done=60)
    app.handles("q", timeout=0.05)(as_style("async", time.sleep))
    queue.enqueue(0.2)
    app.run(burst=True)
    assert [(job.state, job.attempts) for job in queue.jobs()] == [("done", 1)]


@pytest.mark.parametrize("commit", ["ack", "checkpoint"])
def test_task_that_returns_early_after_its_timeout_cannot_commit(
    store: rota.Store, monkeypatch: pytest.MonkeyPatch, commit: str
) -> None:
    """Contract: K4."""
    app, returned, settle = rota.App(store), threading.Event(), Settler.settle
    # The lease stays valid until the task has returned, as it does if the task holds SQLite's write lock.
    monkeypatch.setattr(Settler, "settle", lambda *args, **kwargs: returned.wait(FOREVER) and settle(*args, **kwargs))

    @app.task(timeout=0.05, max_attempts=1)
    def reindex() -> None:
        job = rota.current_job()
        try:
            if commit == "checkpoint":
                job.step("index", lambda: until(lambda: job.is_lost))
            until(lambda: job.is_lost)
            with store.transaction() as tx:
                job.ack(tx=tx)
        finally:
            returned.set()

    job_id = reindex.enqueue().id
    app.run(burst=True)
    assert record(store.queue("default"), job_id).state == "dead"
    assert "done" not in [step.state for step in store.queue("default").steps(job_id)]


def test_checkpoint_that_races_with_the_last_timeout_is_not_reported_as_dead(
    store: rota.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Contract: F5, K5."""
    app, outcomes = rota.App(store, task_defaults={"max_attempts": 2, "backoff": 0}), list[str]()
    app.on_retry(lambda job, error: outcomes.append("retry"))
    app.on_dead(lambda job, error: outcomes.append("dead"))
    # The run ends before it learns that its checkpoint has committed.
    monkeypatch.setattr(Progress, "record_saved", Mock(side_effect=TimeoutError))

    @app.task
    def export() -> None:
        if not outcomes:
            raise ConnectionError
        rota.current_job().step("count", int)

    export.enqueue()
    assert app.drain(raises=False) == 3
    assert outcomes == ["retry", "retry"]


@pytest.mark.usefixtures("keep_waiting_jobs")
def test_timeout_passes_the_slot_to_prefetched_jobs_and_ends_the_duration(store: rota.Store, running: Any) -> None:
    """Contract: K4."""
    app, proceed, started_at = HandlerApp(store), threading.Event(), time.monotonic()
    app.handles("q", concurrency=1)(lambda payload: None)
    app.handles("q", name="hang", timeout=0.1)(lambda payload: proceed.wait(FOREVER))
    store.queue("q", backoff=600).enqueue_many([*range(500), rota.JobSpec(1, name="hang"), *range(3)])
    running(app)
    until(lambda: counts(app) == {"acked": 503})
    elapsed = time.monotonic() - started_at

    time.sleep(0.3)
    proceed.set()
    until(lambda: counts(app).get("timed_out"))
    assert app.health().queues[0].handler_seconds < elapsed


def test_expired_lease_cancels_a_handler_only_once(store: rota.Store, running: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr("rota.worker.heartbeat.Heartbeat.step", lambda self: None)
    monkeypatch.setattr(watchdog, "MAX_INTERVAL", 0.01)
    app, cleaned_up = HandlerApp(store, grace=0), threading.Event()

    @app.handles("q", visibility=0.2, concurrency=1)
    async def handle(payload: Any) -> None:
        try:
            await asyncio.sleep(FOREVER)
        finally:
            await asyncio.sleep(0.2)
            cleaned_up.set()

    store.queue("q", max_attempts=100).enqueue(1)
    running(app)
    until(cleaned_up.is_set)


def test_handler_that_may_outlive_its_lease_is_still_cancelled_at_its_timeout(
    store: rota.Store, running: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr("rota.worker.heartbeat.PROGRESS_INTERVAL", 0.01)
    monkeypatch.setattr(watchdog, "CANCELLATION_TIMEOUT", FOREVER)
    app, queue = HandlerApp(store), store.queue("q")

    @app.handles("q", timeout=0.3, cancel_on_lost=False)
    async def handle(job: rota.AsyncJob) -> None:
        queue.cancel(job.id)
        job.progress(0.5)  # Makes a heartbeat due.
        await asyncio.sleep(FOREVER)

    queue.enqueue(1)
    running(app)
    until(lambda: counts(app).get("lost"))


def test_a_timeout_is_found_by_its_class(store: rota.Store) -> None:
    app = rota.App(store)

    @app.task(timeout=0.01, max_attempts=1)
    async def hang() -> None:
        await asyncio.Event().wait()

    result = hang.enqueue()
    app.drain(raises=False)

    assert [job.id for job in app.store.queue().dead_letters(rota.DeadLetterFilter(error="TimeoutError"))] == [
        result.id
    ]
    with pytest.raises(rota.JobDead) as raised:
        result.get(wait=0)
    assert raised.value.error_type == "TimeoutError"
