"""Workers, event loops and threads."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from typing import Any

import pytest

import rota
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import MEMORY, SQLITE, HandlerApp, counts, is_empty, record, worker_threads


@SQLITE
def test_app_can_run_on_successive_event_loops(url: str) -> None:
    worker, seen = HandlerApp(url), list[Any]()

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        seen.append(payload)
        worker.stop()

    with rota.open(url) as store:
        for number in range(3):
            store.queue("q").enqueue(number)
            asyncio.run(worker.arun())
    assert seen == [0, 1, 2]


def test_two_workers_can_share_a_store(store: rota.Store, running: Any) -> None:
    seen: list[Any] = []
    for _ in range(2):
        worker = HandlerApp(store)

        @worker.handles("q", concurrency=25)
        async def handle(payload: Any) -> None:
            await asyncio.sleep(0.001)
            seen.append(payload)

        running(worker)
    store.queue("q").enqueue_many(range(500))
    until(lambda: len(seen) == 500)
    assert sorted(seen) == list(range(500))


def test_handlers_can_use_the_sync_and_async_store(store: rota.Store, running: Any) -> None:
    worker, seen = HandlerApp(store), list[Any]()

    @worker.handles("sync")
    def handle_sync(payload: Any) -> None:
        store.queue("end").enqueue(payload)

    @worker.handles("async")
    async def handle_async(payload: Any) -> None:
        await store.as_async().queue("end").enqueue(payload)
        await asyncio.to_thread(store.queue("end").enqueue, payload)
        store.queue("end").enqueue(payload)

    worker.handles("end")(seen.append)
    store.queue("sync").enqueue("s")
    store.queue("async").enqueue("a")
    running(worker)
    until(lambda: sorted(seen) == ["a", "a", "a", "s"])


@pytest.mark.usefixtures("keep_waiting_jobs")
def test_outcomes_match_their_jobs_when_finishing_out_of_order(store: rota.Store, running: Any) -> None:
    worker, queue = HandlerApp(store), store.queue("q", keep_done=60)

    @worker.handles("q", concurrency=50)
    async def handle(payload: int) -> int:
        await asyncio.sleep((50 - payload) / 500)
        if payload % 3 == 0:
            raise rota.Fail(f"no {payload}")
        return payload

    ids = queue.enqueue_many(range(50))
    running(worker)
    until(lambda: counts(worker) == {"acked": 33, "failed": 17})
    for payload, job_id in enumerate(ids):
        job = record(queue, job_id)
        assert (job.last_error, job.result) == ((f"no {payload}", None) if payload % 3 == 0 else (None, payload))


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_system_exit_in_a_subtask_fails_only_its_job(store: rota.Store, running: Any) -> None:
    worker, queue = HandlerApp(store), store.queue("q", max_attempts=1)

    @worker.handles("q")
    async def handle(payload: int) -> None:
        async def leave() -> None:
            sys.exit(payload)

        await (asyncio.create_task(leave()) if payload % 2 else asyncio.sleep(0.05))

    queue.enqueue_many(range(10))
    running(worker)
    until(lambda: counts(worker) == {"acked": 5, "retried": 5})
    assert {dead.last_error.rpartition("\n")[2] for dead in queue.dead_letters()} == {
        f"SystemExit: {payload}" for payload in range(1, 10, 2)
    }


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_handler_cannot_stop_the_event_loop(store: rota.Store, running: Any) -> None:
    worker, queue, left = HandlerApp(store), store.queue("q"), list[Any]()

    @worker.handles("q")
    async def handle(payload: int) -> None:
        asyncio.get_running_loop().stop()
        left.append(asyncio.create_task(stop_at_the_end()))
        await asyncio.sleep(0)

    async def stop_at_the_end() -> None:
        try:
            await asyncio.sleep(FOREVER)
        finally:
            asyncio.get_running_loop().stop()

    queue.enqueue_many(range(3))
    run = running(worker)
    until(lambda: counts(worker) == {"acked": 3})
    run.stop()


@MEMORY
def test_exception_from_a_signal_handler_ends_the_run(store: rota.Store) -> None:
    worker, raised, before = HandlerApp(store), threading.Event(), signal.getsignal(signal.SIGUSR1)

    @worker.handles("q")
    async def handle(payload: int) -> None:
        pass

    def send() -> None:
        until(lambda: counts(worker) == {"acked": 1})
        until(lambda: raised.is_set() or os.kill(os.getpid(), signal.SIGUSR1))

    def reload(number: int, frame: Any) -> None:
        # The signal has to interrupt the idle loop. In a callback, asyncio would only log the exception.
        if raised.is_set() or frame.f_code.co_name != "select":
            return
        raised.set()
        worker.stop()
        raise RuntimeError("reload")

    store.queue("q").enqueue(1)
    signal.signal(signal.SIGUSR1, reload)
    sender = threading.Thread(target=send)
    sender.start()
    try:
        with pytest.raises(RuntimeError, match="reload"):
            worker.run()
    finally:
        sender.join()
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.long
@MEMORY
def test_eager_task_factory_does_not_nest_handlers(store: rota.Store) -> None:
    worker, seen = HandlerApp(store), list[Any]()

    @worker.handles("q", concurrency=10)
    async def handle(payload: Any) -> None:
        seen.append(payload)

    async def main() -> None:
        loop = asyncio.get_running_loop()
        run = asyncio.create_task(worker.arun(signals=False))
        loop.set_task_factory(asyncio.eager_task_factory)
        try:
            async with asyncio.timeout(WAIT_TIMEOUT):
                while not is_empty(store.queue("q")):  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
        finally:
            loop.set_task_factory(None)
            worker.stop()
            await run

    store.queue("q").enqueue_many(range(5_000))
    asyncio.run(main())
    assert sorted(seen) == list(range(5_000))


@MEMORY
@pytest.mark.usefixtures("collect_garbage")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_closing_the_event_loop_releases_jobs(store: rota.Store) -> None:
    worker, queue = HandlerApp(store), store.queue("q")

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        await asyncio.sleep(FOREVER)

    queue.enqueue(1)
    loop, before = asyncio.new_event_loop(), worker_threads()
    run = loop.create_task(worker.arun(signals=False))

    async def begun() -> None:
        while not any(queue.running for queue in worker.health().queues):  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    loop.run_until_complete(begun())
    loop.close()
    until(lambda: worker_threads() <= before)
    queue.enqueue(2)
    assert [(job.state, job.attempts) for job in queue.jobs()] == [("pending", 0)] * 2
    assert not run.done()
    loop.set_exception_handler(lambda loop, context: None)  # Silences "Task was destroyed".


def test_several_threads_can_drain_one_app(store: rota.Store) -> None:
    worker, seen, errors = HandlerApp(store), list[Any](), list[BaseException]()

    @worker.handles("a")
    async def handle(payload: Any) -> None:
        await asyncio.sleep(0.001)
        seen.append(payload)

    worker.handles("s")(seen.append)
    store.queue("a").enqueue_many(range(40))
    store.queue("s").enqueue_many(range(40, 80))

    def drain() -> None:
        try:
            worker.drain()
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=drain) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(WAIT_TIMEOUT)
    worker.close()
    assert errors == []
    assert sorted(seen) == list(range(80))


def test_worker_can_run_after_a_drain(store: rota.Store) -> None:
    worker, seen = HandlerApp(store), list[Any]()

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        seen.append(payload)
        if payload == "run":
            worker.stop()

    store.queue("q").enqueue("drain")
    worker.drain()
    store.queue("q").enqueue("run")
    asyncio.run(worker.arun())
    assert seen == ["drain", "run"]
