"""When a worker claims jobs, how many, and what it does with those that it cannot handle now."""

from __future__ import annotations

import asyncio
import json
import logging
import sqlite3
import threading
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import rota
from support.wait import FOREVER, PATIENCE

from .faults import Faults
from .running import ANY_ENGINE, Worker, counts, is_empty, record, until

LATER = 0.6


def noting(store: rota.Store) -> tuple[Worker, dict[Any, float]]:
    """A worker that notes when each payload starts."""
    worker, starts = Worker(store), dict[Any, float]()

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        starts[payload] = time.monotonic()

    worker.handles("t")(lambda payload: starts.setdefault(payload, time.monotonic()))
    return worker, starts


@pytest.mark.parametrize("notifier", [True, False], ids=["with wake-ups", "without wake-ups"])
def test_each_job_starts_when_it_is_due(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, notifier: bool
) -> None:
    """Jobs that are delayed, retried or released, whose claim lapses, or whose group was parked."""
    if not notifier:
        monkeypatch.setattr(store.session.notifier, "wake", lambda *addresses: None)
    worker, starts = noting(store)
    queue, transport = store.queue("q", max_attempts=9), store.transport("t")
    claimed: dict[str, Any] = {}
    begins = {"lapsed": time.monotonic()}
    for name in ("retried", "lapsed", "released"):
        queue.enqueue(name)
        claimed[name] = queue.claim_one("other", visibility=LATER if name == "lapsed" else 600)
    transport.publish("g", "parked")
    claimed["parked"] = transport.claim("other", visibility=600)
    running(worker)
    begin = time.monotonic()
    queue.enqueue("delayed", delay=LATER)
    assert claimed["retried"].retry("again", LATER)
    assert claimed["released"].release(delay=LATER)
    assert transport.nack(claimed["parked"], LATER)
    until(lambda: len(starts) == 5)
    assert {name for name, at in starts.items() if at - begins.get(name, begin) < LATER / 2} == set()


@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
def test_a_job_that_is_due_while_another_program_writes(store: rota.Store, sqlite_file: Path, running: Any) -> None:
    worker, starts = noting(store)
    running(worker)
    store.queue("q").enqueue("work", delay=4)
    with closing(sqlite3.connect(sqlite_file, isolation_level=None, timeout=PATIENCE)) as writer:
        writer.execute("BEGIN IMMEDIATE")
        time.sleep(5)
        assert not starts
        writer.execute("COMMIT")
    until(lambda: starts)


@ANY_ENGINE
def test_claims_that_fail_are_repeated_less_and_less_often(store: rota.Store, running: Any) -> None:
    faults = Faults(store)
    worker, starts = noting(store)
    store.queue("q").enqueue("work", delay=0.3)
    end = time.monotonic() + 2.5
    faults.fails["claim"] = lambda args: rota.EngineUnavailable("gone") if time.monotonic() < end else None
    running(worker)
    until(lambda: starts)
    assert faults.calls["claim"] < 40


def test_an_idle_worker_asks_little(store: rota.Store, running: Any) -> None:
    """X8: two claims a second for each of three queues, and as many questions for the next due time."""
    paused = store.queue("paused")
    paused.enqueue_many([rota.JobSpec(n, delay=60 + n / 100, expires=30) for n in range(20)])
    paused.pause()
    faults = Faults(store)
    worker, _ = noting(store)
    worker.handles("paused")(print)
    running(worker)
    time.sleep(1.5)
    before = faults.calls.total()
    time.sleep(2.0)
    assert faults.calls.total() - before <= 2 * 2 * 2 * 3 + 10


# -- Jobs that wait for a free slot ------------------------------------------------------------------------------------


class Fragile:
    """A codec that cannot read everything that was written."""

    def encode(self, value: Any) -> str:
        return json.dumps(value)

    def decode(self, text: str) -> Any:
        if "bad" in text:
            raise ValueError("which version was this?")
        return json.loads(text)


@ANY_ENGINE
def test_a_job_runs_where_its_task_runs_although_that_has_moved_to_another_queue(
    store: rota.Store, running: Any
) -> None:
    """The queue has tasks on the event loop, and the one that has moved runs in a thread."""
    worker, done = Worker(store), set[Any]()

    @worker.task
    async def stay(number: int) -> None:
        done.add((number, threading.current_thread().name.startswith("rota-handler")))

    @worker.task(queue="new")
    def move(number: int) -> None:
        done.add((number, threading.current_thread().name.startswith("rota-handler")))

    names = ("stay", "move", "stay", "move")
    store.queue("default").enqueue_many(rota.JobSpec({"number": n}, name=name) for n, name in enumerate(names))
    running(worker)
    until(lambda: done == {(0, False), (1, True), (2, False), (3, True)})


@pytest.mark.parametrize("bad", ["unknown name", "unreadable payload"])
def test_a_job_that_cannot_be_handled_holds_up_no_other(store: rota.Store, running: Any, bad: str) -> None:
    """Two workers with one slot each, and slow handlers."""
    lock, starts = threading.Lock(), list[Any]()
    queue = store.queue("q", keep_done=60, codec=Fragile())
    ids = queue.enqueue_many(
        [
            rota.JobSpec(
                "bad" if number == 2 else number, name="new" if (number, bad) == (2, "unknown name") else "known"
            )
            for number in range(1, 6)
        ]
    )
    workers = [Worker(store), Worker(store)]
    for worker in workers:

        @worker.handles("q", name="known", concurrency=1, visibility=4, codec=Fragile())
        def handle(payload: Any) -> None:
            with lock:
                starts.append(payload)
            time.sleep(0.8)

        running(worker)
    until(lambda: sum(counts(worker).get("acked", 0) for worker in workers) == 4)
    assert sorted(starts) == [1, 3, 4, 5]
    assert {record(queue, id).attempts for id in ids if id != ids[1]} == {1}
    if bad == "unknown name":
        job = until(lambda: (found := record(queue, ids[1])).state == "pending" and found)
        assert (job.attempts, job.last_error) == (0, None)
        assert job.releases >= 1
    else:
        assert "which version was this?" in (record(queue, ids[1]).last_error or "")
    assert not any(counts(worker).get("lost") for worker in workers)


@ANY_ENGINE
def test_jobs_that_were_claimed_ahead_go_to_idle_workers(store: rota.Store, running: Any) -> None:
    """A worker that is used to fast jobs meets slow ones. Being released costs the jobs no attempt."""
    lock, started = threading.Lock(), list[Any]()

    def start(name: str) -> Worker:
        worker = Worker(store)

        @worker.handles("q", concurrency=1, visibility=6)
        def handle(job: rota.Job) -> None:
            if job.payload != "fast":
                with lock:
                    started.append((name, job.payload, job.attempts))
                time.sleep(2)

        running(worker)
        return worker

    queue = store.queue("q")
    queue.enqueue_many(["fast"] * 3_000 + list(range(6)))
    one = start("one")
    until(lambda: started and not one.health().unrecorded)
    start("two")
    until(lambda: len(started) == 6)
    assert sorted(payload for _, payload, _ in started) == list(range(6))
    assert {name for name, _, _ in started} == {"one", "two"}
    assert {attempts for _, _, attempts in started} == {1}
    until(lambda: is_empty(queue))


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_jobs_behind_a_handler_that_blocks_the_loop_go_to_idle_workers(store: rota.Store, running: Any) -> None:
    """Those that were claimed together with its job, and those that come later."""
    worker, go_on, done = Worker(store), threading.Event(), list[Any]()

    @worker.handles("q", concurrency=10)
    async def handle(payload: Any) -> None:
        if payload == "block":
            go_on.wait(FOREVER)
        done.append(payload)

    queue = store.queue("q")
    queue.enqueue_many(["block", 1, 2, 3])
    running(worker)
    until(lambda: worker.health().queues[0].running)
    others = [until(lambda: queue.claim_one("idle")) for _ in range(3)]
    for number in (4, 5):
        queue.enqueue(number)
        others.append(until(lambda: queue.claim_one("idle")))
    assert sorted(job.payload for job in others) == [1, 2, 3, 4, 5]
    assert all(job.ack() for job in others)

    go_on.set()
    queue.enqueue(6)
    until(lambda: done == ["block", 6])


@ANY_ENGINE
def test_a_stopping_worker_releases_waiting_jobs_in_batches(store: rota.Store, running: Any) -> None:
    faults = Faults(store)
    worker, blocked, queue = Worker(store, grace=0), threading.Event(), store.queue("q", max_attempts=1)

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        if blocked.is_set():
            await asyncio.sleep(FOREVER)

    def has_claimed_ahead() -> bool:
        # A worker on a slow machine claims less far ahead, and is done with any number of jobs between two looks.
        if queue.stats().pending < 5_000:
            queue.enqueue_many(range(10_000))
        return worker.health().queues[0].waiting > 30

    run = running(worker)
    until(has_claimed_ahead)
    blocked.set()
    until(lambda: worker.health().queues[0].running == 10 and not worker.health().unrecorded)
    before = faults.calls["settle"]
    run.stop()
    assert faults.calls["settle"] - before < 20
    stats = queue.stats()
    assert (stats.processing, stats.dead) == (0, 0)
    assert {job.attempts for job in queue.claim_batch("next", 1_000)} == {1}


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_closing_the_store_ends_the_run(store: rota.Store, running: Any, caplog: pytest.LogCaptureFixture) -> None:
    """The log has a few lines about the outcomes that cannot be recorded, not one for each job."""
    worker, blocked, queue = Worker(store), threading.Event(), store.queue("q")

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        if blocked.is_set():
            await asyncio.sleep(0.1)

    def many_jobs_wait() -> bool:
        if queue.stats().pending < 5_000:
            queue.enqueue_many(range(20_000))
        return worker.health().queues[0].waiting > 30

    run = running(worker)
    until(many_jobs_wait)
    blocked.set()
    store.close()
    run.join()
    assert isinstance(run.error, rota.StoreClosed)
    run.error = None
    assert len([log for log in caplog.records if log.levelno >= logging.ERROR]) < 20


# -- Sweeps ------------------------------------------------------------------------------------------------------------


def test_a_running_worker_sweeps_its_queues(store: rota.Store, running: Any) -> None:
    queue = store.queue("q")
    queue.enqueue("expired", expires=0)
    worker, _ = noting(store)
    running(worker)
    until(lambda: [dead.reason for dead in queue.dead_letters()] == ["expired"])
