"""Claims of running handlers: the worker renews them, and gives up handlers that are too slow or have lost theirs."""

from __future__ import annotations

import asyncio
import threading
import time
from typing import Any

import pytest

import rota
from rota.worker import plan, renewing
from support.wait import FOREVER, PATIENCE

from .faults import Faults
from .running import ANY_ENGINE, Worker, as_style, counts, record, until

VISIBILITY = 5


def events(caplog: pytest.LogCaptureFixture, name: str) -> list[Any]:
    return [log for log in caplog.records if getattr(log, "event", "") == name]


def test_long_handlers_keep_their_jobs(store: rota.Store, running: Any) -> None:
    """They take longer than the visibility, the first renewal of each fails, and another worker waits for jobs."""
    starts, renewed = list[Any](), set[int]()

    def block(payload: Any) -> None:
        starts.append(payload)
        time.sleep(1.3 * VISIBILITY)

    async def block_loop(payload: Any) -> None:
        block(payload)

    async def wait(payload: Any) -> None:
        starts.append(payload)
        await asyncio.sleep(1.3 * VISIBILITY)

    def fail_once(args: tuple[Any, ...]) -> BaseException | None:
        new = {claim.id for claim in args[0]} - renewed
        renewed.update(new)
        return rota.EngineUnavailable("no connection") if new else None

    faults = Faults(store)
    faults.fails["heartbeat"] = fail_once
    workers, other, ids = list[Worker](), Worker(store), dict[str, int]()
    for how, handler in {"blocks": block_loop, "awaits": wait, "thread": block}.items():
        # An event loop that is blocked must not hold up the others.
        workers.append(Worker(store))
        workers[-1].handles(how, visibility=VISIBILITY)(handler)
        other.handles(how)(lambda payload: starts.append("twice"))
        ids[how] = store.queue(how, keep_done=60).enqueue(how)
        running(workers[-1])
    until(lambda: len(starts) == 3)
    running(other)
    until(lambda: [counts(worker) for worker in workers] == [{"acked": 1}] * 3)
    assert sorted(starts) == sorted(ids)
    assert renewed == set(ids.values())
    assert [record(store.queue(how), id).attempts for how, id in ids.items()] == [1] * 3
    assert faults.calls["heartbeat"] <= 60


@pytest.mark.usefixtures("frequent_renewals")
def test_a_handler_that_loses_its_claim(store: rota.Store, running: Any) -> None:
    """An async one is cancelled, unless the option says no. All find ``job.lost`` set, and no outcome is recorded."""
    ends: dict[str, Any] = {}
    worker = Worker(store)

    @worker.handles("cancelled", visibility=60)
    async def cancelled(job: rota.AsyncJob) -> None:
        assert not job.lost.is_set()
        try:
            await asyncio.sleep(FOREVER)
        finally:
            ends["cancelled"] = job.lost.is_set()

    @worker.handles("uncancelled", visibility=60, cancel_on_lost=False)
    async def uncancelled(job: rota.AsyncJob) -> None:
        ends["uncancelled"] = await asyncio.wait_for(job.lost.wait(), FOREVER)

    @worker.handles("thread", visibility=60)
    def thread(job: rota.Job) -> None:
        ends["thread"] = job.lost.wait(FOREVER)

    ids = {name: store.queue(name).enqueue(1) for name in ("cancelled", "uncancelled", "thread")}
    running(worker)
    until(lambda: sum(queue.running for queue in worker.health().queues) == 3)
    for name, id in ids.items():
        assert store.queue(name).cancel(id)
    until(lambda: len(ends) == 3 and not any(queue.running for queue in worker.health().queues))
    assert ends == dict.fromkeys(ids, True)
    assert counts(worker) == {"lost": 3}


@ANY_ENGINE
@pytest.mark.usefixtures("frequent_renewals")
def test_a_job_that_loses_its_claim_before_its_start_never_starts(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, style: str
) -> None:
    """It waits for a free slot, because the worker claims ahead of fast handlers."""
    monkeypatch.setattr(plan, "surplus", lambda *args: 0)
    worker, queue = Worker(store), store.queue("q")
    starts, blocked, waits, go = list[int](), threading.Event(), threading.Event(), threading.Event()

    def handle(number: int) -> None:
        starts.append(number)
        if blocked.is_set():
            waits.set()
            go.wait(PATIENCE)

    worker.handles("q", visibility=60, concurrency=1)(as_style(style, handle))
    queue.enqueue_many(range(20_000))
    running(worker)
    until(lambda: worker.health().queues[0].waiting > 100)
    blocked.set()
    assert waits.wait(PATIENCE)
    last = starts[-1]
    assert queue.purge()
    until(lambda: not worker.health().queues[0].waiting)
    go.set()
    until(lambda: not worker.health().queues[0].running)
    assert starts[-1] == last


@pytest.mark.usefixtures("frequent_renewals")
def test_a_claim_that_is_lost_while_the_loop_is_blocked_counts_once(store: rota.Store, running: Any) -> None:
    worker, queue, go = Worker(store), store.queue("q"), threading.Event()

    @worker.handles("q", visibility=60)
    async def handle(payload: Any) -> None:
        go.wait(PATIENCE)

    id = queue.enqueue(1)
    running(worker)
    until(lambda: worker.health().queues[0].running)
    assert queue.cancel(id)
    until(lambda: counts(worker) == {"lost": 1})
    go.set()
    until(lambda: not worker.health().queues[0].running and not worker.health().unrecorded)
    assert counts(worker) == {"lost": 1}


# -- Timeouts ----------------------------------------------------------------------------------------------------------


def test_an_async_handler_is_cancelled_when_its_time_is_over(store: rota.Store, running: Any) -> None:
    worker, queue = Worker(store), store.queue("q", backoff=600)

    @worker.handles("q", timeout=0.2)
    async def handle(payload: Any) -> None:
        try:
            await asyncio.sleep(FOREVER)
        except asyncio.CancelledError:
            if payload == "polite":
                raise
            await asyncio.sleep(0.1)

    ids = queue.enqueue_many(["polite", "slow to end"])
    running(worker)
    until(lambda: counts(worker) == {"retried": 2, "timed_out": 2})
    for id in ids:
        assert (record(queue, id).state, record(queue, id).last_error) == ("pending", "timed out after 0.2 s")


@ANY_ENGINE
def test_a_thread_that_takes_too_long_cannot_keep_its_job(
    store: rota.Store, running: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """It cannot be ended, so the timeout is recorded now, and what it returns later does not count."""
    worker, release, lost = Worker(store), threading.Event(), list[bool]()

    @worker.handles("q", timeout=0.3, visibility=2, concurrency=2)
    def handle(job: rota.Job) -> str:
        if job.attempts == 1:
            lost.append(job.lost.wait(PATIENCE))
            release.wait(PATIENCE)
            return "late"
        return "in time"

    queue = store.queue("q", keep_done=60, backoff=0)
    id = queue.enqueue(1)
    running(worker)
    until(lambda: counts(worker) == {"acked": 1, "retried": 1, "timed_out": 1})
    until(lambda: lost == [True])
    assert [event.job_id for event in events(caplog, "handler_overdue")] == [id]
    assert worker.health().queues[0].running == 1
    release.set()
    until(lambda: not worker.health().queues[0].running)
    job = record(queue, id)
    assert (job.state, job.result, job.attempts) == ("done", "in time", 2)
    assert job.last_error == "timed out after 0.3 s"
    assert counts(worker) == {"acked": 1, "retried": 1, "timed_out": 1}


@ANY_ENGINE
@pytest.mark.parametrize("how", ["blocks the loop", "ignores its cancellation"])
def test_an_async_handler_that_does_not_end_cannot_keep_its_job(
    store: rota.Store, running: Any, caplog: pytest.LogCaptureFixture, how: str
) -> None:
    worker, release = Worker(store, grace=0), threading.Event()

    @worker.handles("q", timeout=0.1, visibility=3600, concurrency=1)
    async def handle(payload: Any) -> None:
        if how == "blocks the loop":
            release.wait(PATIENCE)
        while not release.is_set():
            try:
                await asyncio.sleep(0.02)
            except asyncio.CancelledError:
                continue

    queue = store.queue("q", backoff=0)
    id = queue.enqueue(1)
    run = running(worker)
    until(lambda: worker.health().queues[0].running)
    # This worker has no free slot for the second attempt.
    job = until(lambda: queue.claim_one("other"))
    assert (job.id, job.attempts, job.last_error) == (id, 2, "timed out after 0.1 s")
    assert [event.attempts for event in events(caplog, "handler_overdue")] == [1]
    assert job.ack()
    until(lambda: counts(worker) == {"retried": 1, "timed_out": 1})
    release.set()
    run.stop()


def test_a_handler_that_ends_late_on_a_busy_loop_is_recorded(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker = Worker(store)
    monkeypatch.setattr(renewing, "_LATE", PATIENCE)

    @worker.handles("q", timeout=0.1, visibility=60)
    async def handle(payload: Any) -> str:
        threading.Event().wait(0.5)
        return "late"

    queue = store.queue("q", keep_done=60)
    id = queue.enqueue(1)
    running(worker)
    until(lambda: counts(worker) == {"acked": 1})
    job = record(queue, id)
    assert (job.state, job.result, job.attempts) == ("done", "late", 1)
