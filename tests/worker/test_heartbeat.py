"""Lease renewal and lease loss."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.faults import Faults
from support.wait import FOREVER, until
from support.workers import MEMORY, HandlerApp, as_style, counts, record

VISIBILITY = 5


@pytest.mark.long
def test_long_handlers_keep_their_leases(store: rota.Store, running: Any) -> None:
    """Each outlasts the visibility and has one renewal fail, while another worker waits."""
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
    workers, other, ids = list[HandlerApp](), HandlerApp(store), dict[str, int]()
    for mode, handler in {"blocks": block_loop, "awaits": wait, "thread": block}.items():
        # An event loop that is blocked must not hold up the others.
        workers.append(HandlerApp(store))
        workers[-1].handles(mode, visibility=VISIBILITY)(handler)
        other.handles(mode)(lambda payload: starts.append("twice"))
        ids[mode] = store.queue(mode, keep_done=60).enqueue(mode)
        running(workers[-1])
    until(lambda: len(starts) == 3)
    running(other)
    until(lambda: [counts(worker) for worker in workers] == [{"acked": 1}] * 3)
    assert sorted(starts) == sorted(ids)
    assert renewed == set(ids.values())
    assert [record(store.queue(mode), job_id).attempts for mode, job_id in ids.items()] == [1] * 3
    assert faults.calls["heartbeat"] <= 60


@pytest.mark.usefixtures("frequent_renewals")
def test_lost_lease_interrupts_the_handler_and_discards_its_outcome(store: rota.Store, running: Any) -> None:
    ends: dict[str, Any] = {}
    worker = HandlerApp(store)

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
    for name, job_id in ids.items():
        assert store.queue(name).cancel(job_id)
    until(lambda: len(ends) == 3 and not any(queue.running for queue in worker.health().queues))
    assert ends == dict.fromkeys(ids, True)
    until(lambda: counts(worker) == {"lost": 3})


@MEMORY
@pytest.mark.usefixtures("frequent_renewals", "keep_waiting_jobs")
def test_handler_that_has_acked_its_job_is_not_interrupted(store: rota.Store, running: Any) -> None:
    """This is how a task gets at-most-once delivery. Its lease is gone, but was not lost."""
    app, faults, was_lost = HandlerApp(store), Faults(store), list[bool]()

    @app.handles("q", visibility=60)
    async def handle(job: rota.AsyncJob) -> None:
        assert await job.ack()
        renewals = faults.calls["heartbeat"]
        await asyncio.to_thread(until, lambda: faults.calls["heartbeat"] > renewals + 2)
        was_lost.append(job.lost.is_set())

    # A job in another queue keeps the heartbeat going, so that its rounds can be counted.
    app.handles("other", visibility=60)(lambda payload: until(lambda: counts(app)))
    for name in ("q", "other"):
        store.queue(name).enqueue(1)
    running(app)
    until(lambda: counts(app) == {"acked": 2})
    assert was_lost == [False]


@MEMORY
def test_worker_knows_that_a_lease_has_run_out(
    manual_store: rota.Store, clock: ManualClock, running: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Unless the job's own transaction holds it. Contract: K8, X2."""
    app, ends, proceed = rota.App(manual_store, task_defaults={"max_attempts": 1}), dict[str, bool](), threading.Event()
    app.queue("default", visibility=1)
    is_cut_off = threading.Barrier(5)

    def run(name: str, condition: Callable[[], object] = proceed.is_set) -> None:
        is_cut_off.wait(FOREVER)
        until(condition)
        ends[name] = rota.current_job().is_lost

    @contextmanager
    def slow_commit() -> Iterator[rota.Transaction]:
        with manual_store.transaction() as tx:
            yield tx
            run("checkpointed")

    @app.task
    def in_thread() -> None:
        run("thread", lambda: rota.current_job().is_lost)

    @app.task
    async def in_task() -> None:
        try:
            await asyncio.to_thread(is_cut_off.wait, FOREVER)
            await asyncio.sleep(FOREVER)
        finally:
            ends["task"] = rota.current_job().is_lost

    @app.task
    def settled() -> None:
        with manual_store.transaction() as tx:
            rota.current_job().ack(tx=tx)
            run("settled")

    @app.task
    def checkpointed() -> None:
        rota.current_job().step("write", rota.atomic(slow_commit)(lambda tx: None))

    for task in (settled, checkpointed, in_thread, in_task):
        task.enqueue()
    monkeypatch.setattr("rota.worker.heartbeat.Heartbeat.step", lambda self: None)
    running(app)
    is_cut_off.wait(FOREVER)
    clock.advance(2)
    until(lambda: len(ends) == 2)
    proceed.set()

    until(lambda: len(ends) == 4)
    assert ends == {"thread": True, "task": True, "settled": False, "checkpointed": False}


@MEMORY
@pytest.mark.usefixtures("frequent_renewals")
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_prefetched_job_never_starts_after_losing_its_lease(store: rota.Store, running: Any, style: str) -> None:
    app, queue, after_purge = HandlerApp(store), store.queue("q"), list[int]()
    faults = Faults(store)

    def handle(number: int) -> None:
        if after_purge:
            after_purge.append(number)
        elif app.health().queues[0].waiting > 5:
            queue.purge()
            after_purge.append(number)
            # A job in another queue keeps the heartbeat going, so that its rounds can be counted.
            renewals = faults.calls["heartbeat"]
            until(lambda: faults.calls["heartbeat"] > renewals + 5)

    app.handles("q", visibility=60, concurrency=1)(as_style(style, handle))
    app.handles("other", visibility=60)(lambda job: job.lost.wait(FOREVER))
    store.queue("other").enqueue(1)
    queue.enqueue_many(range(2_000))
    running(app)
    until(lambda: counts(app).get("lost", 0) > 6)
    assert len(after_purge) == 1


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_prefetched_job_never_starts_after_its_lease_has_expired(store: rota.Store, monkeypatch: Any) -> None:
    monkeypatch.setattr("rota.worker.heartbeat.Heartbeat.step", lambda self: None)
    app, stalls, stale = HandlerApp(store), list[float](), list[int]()

    @app.handles("q", visibility=0.5, concurrency=1)
    def handle(job: rota.Job) -> None:
        if stalls and job.claimed_at < stalls[0]:
            stale.append(job.id)
        elif not stalls and app.health().queues[0].waiting > 5:
            stalls.append(time.time())
            time.sleep(0.7)

    store.queue("q", max_attempts=100).enqueue_many(range(200))
    app.run(burst=True)
    assert stalls
    assert stale == []
