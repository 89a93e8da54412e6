"""A running worker with each kind of handler and outcome."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import logging
import threading
import weakref
from collections.abc import AsyncIterator
from typing import Any

import pytest

import rota
from support.wait import WAIT_TIMEOUT, until
from support.workers import MEMORY, HandlerApp, as_style, counts, is_empty, record


def test_each_kind_of_handler_receives_every_job_once(store: rota.Store, running: Any) -> None:
    worker, seen = HandlerApp(store), list[tuple[str, Any, str]]()

    def track(queue: str, payload: Any) -> None:
        seen.append((queue, payload, threading.current_thread().name))

    @worker.handles("async")
    async def handle_async(job: rota.AsyncJob) -> None:
        await asyncio.sleep(0)
        track("async", job.payload)

    worker.handles("sync")(lambda payload: track("sync", payload))
    worker.handles("events")(lambda job: track("events", job.payload))
    queues = [store.queue("async"), store.queue("sync")]
    for queue in queues:
        queue.enqueue_many(range(50))
    for number in range(50):
        store.transport("events").publish(f"g{number % 7}", number)
    run = running(worker)
    until(lambda: counts(worker).get("acked") == 150)
    run.stop()
    for name in ("async", "sync", "events"):
        assert sorted(payload for queue, payload, _ in seen if queue == name) == list(range(50))
    threads = {queue: {thread for name, _, thread in seen if name == queue} for queue in ("async", "sync")}
    assert threads["async"].isdisjoint(threads["sync"])
    assert is_empty(*queues, store.queue("events"))


def test_sync_and_async_handlers_can_share_a_queue(store: rota.Store, running: Any) -> None:
    worker, seen = HandlerApp(store), list[tuple[Any, str]]()

    @worker.handles("q", concurrency=4)
    async def on_loop(payload: Any) -> None:
        await asyncio.sleep(0)
        seen.append((payload, threading.current_thread().name))

    worker.handles("q", name="sync")(lambda payload: seen.append((payload, threading.current_thread().name)))
    queue = store.queue("q")
    queue.enqueue_many([rota.JobSpec(n, name="sync" if n % 2 else None) for n in range(200)])
    running(worker)
    until(lambda: counts(worker).get("acked") == 200)
    assert sorted(payload for payload, _ in seen) == list(range(200))
    assert {thread for payload, thread in seen if payload % 2}.isdisjoint(
        thread for payload, thread in seen if not payload % 2
    )


@pytest.mark.usefixtures("keep_waiting_jobs")
def test_every_outcome_is_stored(store: rota.Store, running: Any, style: str) -> None:
    def act(payload: str) -> Any:
        match payload:
            case "error":
                raise LookupError("no such thing")
            case "retry":
                raise rota.Retry(delay=100, reason="later")
            case "fail":
                raise rota.Fail("never")
            case "snooze":
                raise rota.Snooze(100)
        return {"done": payload}

    worker, queue = HandlerApp(store), store.queue("q", keep_done=60, backoff=600)
    worker.handles("q")(as_style(style, act))
    ids = {name: queue.enqueue(name) for name in ("ok", "error", "retry", "fail", "snooze")}
    run = running(worker)
    until(lambda: counts(worker) == {"acked": 1, "retried": 2, "failed": 1, "released": 1})
    run.stop()
    jobs = {name: record(queue, job_id) for name, job_id in ids.items()}
    assert (jobs["ok"].state, jobs["ok"].result) == ("done", {"done": "ok"})
    assert (jobs["error"].state, jobs["error"].attempts) == ("pending", 1)
    assert "LookupError: no such thing" in (jobs["error"].last_error or "")
    assert (jobs["retry"].last_error, jobs["retry"].attempts) == ("later", 1)
    assert (jobs["fail"].state, jobs["fail"].last_error) == ("dead", "never")
    assert (jobs["snooze"].attempts, jobs["snooze"].releases) == (0, 1)
    for name in ("retry", "snooze"):
        assert 90 < jobs[name].run_at - jobs[name].enqueued_at < 100 + WAIT_TIMEOUT


@pytest.mark.parametrize(
    "error",
    [asyncio.CancelledError, SystemExit, KeyboardInterrupt, GeneratorExit, TimeoutError],
    ids=lambda e: e.__name__,
)
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_base_exceptions_fail_only_the_attempt(
    store: rota.Store, running: Any, style: str, error: type[BaseException]
) -> None:

    def act(payload: str) -> None:
        if payload == "bad":
            raise error("on purpose")

    worker, queue = HandlerApp(store), store.queue("q")
    worker.handles("q", concurrency=1)(as_style(style, act))
    bad, _ = queue.enqueue_many([rota.JobSpec("bad", backoff=2 * WAIT_TIMEOUT), "good"])
    run = running(worker)
    until(lambda: counts(worker) == {"acked": 1, "retried": 1})
    assert run.is_alive()
    job = record(queue, bad)
    assert (job.state, job.attempts) == ("pending", 1)
    assert error.__name__ in (job.last_error or "")


@pytest.mark.parametrize("outcome", ["returns", "raises", "fails", "snoozes"])
@MEMORY
def test_job_cancelled_while_running_stays_deleted(store: rota.Store, running: Any, style: str, outcome: str) -> None:
    begun, go = threading.Event(), threading.Event()

    def act(payload: Any) -> None:
        if payload == "next":
            return
        begun.set()
        assert go.wait(WAIT_TIMEOUT)
        if outcome != "returns":
            raise {"raises": ValueError(), "fails": rota.Fail(), "snoozes": rota.Snooze(0)}[outcome]

    worker, queue = HandlerApp(store), store.queue("q")
    # The handler finishes before any heartbeat, so the settlement discovers the lost lease.
    worker.handles("q", visibility=600)(as_style(style, act))
    job_id = queue.enqueue("cancelled")
    running(worker)
    assert begun.wait(WAIT_TIMEOUT)
    assert queue.cancel(job_id)
    go.set()
    until(lambda: counts(worker) == {"lost": 1})
    assert queue.get_job(job_id) is None
    queue.enqueue("next")
    until(lambda: counts(worker) == {"lost": 1, "acked": 1})


def test_each_job_is_either_cancelled_or_acked(store: rota.Store, running: Any) -> None:
    worker, queue = HandlerApp(store), store.queue("q")

    @worker.handles("q", concurrency=4)
    async def handle(payload: Any) -> None:
        await asyncio.sleep(0)

    running(worker)
    cancelled = sum(queue.cancel(job_id) for job_id in [queue.enqueue(n) for n in range(300)])
    until(lambda: is_empty(queue) and not worker.health().unrecorded)
    until(lambda: counts(worker).get("acked", 0) + cancelled == 300)


TENANT: contextvars.ContextVar[str] = contextvars.ContextVar("TENANT", default="none")


@MEMORY
@pytest.mark.parametrize("mode", ["run", "arun", "step"])
def test_context_variables_are_inherited_but_never_leak_between_jobs(store: rota.Store, style: str, mode: str) -> None:
    worker, seen = HandlerApp(store), list[str]()

    def act(payload: Any) -> None:
        seen.append(TENANT.get())
        TENANT.set(f"set by {payload}")
        if len(seen) == 3 and mode != "step":
            worker.stop()

    worker.handles("q", concurrency=1)(as_style(style, act))
    store.queue("q").enqueue_many([1, 2, 3])

    def work() -> None:
        TENANT.set("acme")
        if mode == "step":
            assert worker.drain() == 3
            worker.close()
        elif mode == "run":
            worker.run()
        else:
            asyncio.run(worker.arun(signals=False))
        assert TENANT.get() == "acme"

    contextvars.copy_context().run(work)
    assert seen == ["acme"] * 3


@MEMORY
@pytest.mark.parametrize("has_around", [False, True])
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_failed_handler_locals_are_freed_without_garbage_collection(
    store: rota.Store, running: Any, style: str, has_around: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Captured log records would keep the tracebacks alive.
    monkeypatch.setattr(logging.getLogger("rota.worker"), "filters", [lambda record: False])
    worker, held = HandlerApp(store), list[weakref.ref[set[Any]]]()

    def fail(payload: Any) -> None:
        table = {payload}
        held.append(weakref.ref(table))
        raise LookupError

    async def session() -> AsyncIterator[None]:
        yield

    if has_around:
        worker.around(session)
    worker.handles("q")(as_style(style, fail))
    store.queue("q", max_attempts=1).enqueue_many(range(20))
    gc.disable()
    try:
        running(worker)
        until(lambda: counts(worker) == {"retried": 20})
        until(lambda: not any(table() for table in held))
    finally:
        gc.enable()
