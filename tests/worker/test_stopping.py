"""The end of a worker: by signals, by ``stop`` or by cancellation. No job is left claimed without need."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import signal
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import nullcontext
from typing import Any

import pytest

import rota
from rota.worker import runtime
from support.wait import FOREVER, PATIENCE, not_hanging

from .running import ANY_ENGINE, Program, Worker, calls, counts, record, until, worker_threads

LONG = pytest.mark.long
# How handlers end does not depend on the engine.
KINDS = [
    ("sqlite", "async"),
    ("postgresql", "thread"),
    *(
        pytest.param(*kind, marks=LONG)
        for kind in (("sqlite", "thread"), ("postgresql", "async"), ("sqlite", "process"))
    ),
]
MEMORY = pytest.mark.parametrize("engine", ["memory"], indirect=True)


def twenty_jobs(store: rota.Store) -> rota.Queue:
    queue = store.queue("q", max_attempts=1)
    queue.enqueue_many(calls(range(20)))
    return queue


@pytest.mark.parametrize(("engine", "how"), KINDS, indirect=["engine"])
def test_sigterm_lets_running_handlers_end(store: rota.Store, start: Callable[..., Program], how: str) -> None:
    """Twenty run and five wait. The process does not wait for the rest of the grace."""
    queue = twenty_jobs(store)
    # Processes start one after the other.
    program = start(how, 4 if how == "process" else 1.5, FOREVER)
    until(lambda: len(program.notes("start")) == 20)
    queue.enqueue_many(calls(range(20, 25)))
    program.send(signal.SIGTERM)
    assert program.wait() == 0
    ended = program.notes("end")
    assert len(ended) >= 20
    assert sorted(ended) == sorted(program.notes("start"))
    assert program.notes("returned") == [""]
    jobs = queue.claim_batch("next", 99)
    assert len(jobs) + len(ended) == 25
    assert all(job.attempts == 1 for job in jobs)
    assert queue.stats().dead == 0


@pytest.mark.parametrize(
    ("engine", "how", "number"),
    [
        ("sqlite", "async", signal.SIGINT),
        ("postgresql", "thread", signal.SIGTERM),
        ("sqlite", "blocking", signal.SIGTERM),
        ("sqlite", "to_thread", signal.SIGTERM),
        pytest.param("sqlite", "async", signal.SIGTERM, marks=LONG),
        pytest.param("sqlite", "process", signal.SIGTERM, marks=LONG),
        pytest.param("sqlite", "thread", signal.SIGTERM, marks=LONG),
        pytest.param("postgresql", "async", signal.SIGTERM, marks=LONG),
        pytest.param("postgresql", "blocking", signal.SIGINT, marks=LONG),
    ],
    indirect=["engine"],
)
def test_after_the_grace_all_jobs_are_claimable_at_once(
    store: rota.Store, start: Callable[..., Program], how: str, number: int
) -> None:
    """Handlers that go on are cancelled, killed or left behind, and cost no attempt. One may even block the loop."""
    queue = twenty_jobs(store)
    program = start(how, FOREVER, 0.5)
    until(lambda: len(program.notes("start")) >= (1 if how == "blocking" else 20))
    time.sleep(0.2)
    program.send(number)
    assert program.wait() == 0
    assert program.notes("end") == []
    assert b"Traceback" not in program.stderr
    assert b"never retrieved" not in program.stderr
    assert (b"handler_abandoned queue=q job_id=" in program.stderr) == (how == "blocking")
    jobs = queue.claim_batch("next", 99)
    assert len(jobs) == 20
    assert all(job.attempts == 1 for job in jobs)


@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
def test_a_second_signal_ends_the_grace(store: rota.Store, start: Callable[..., Program]) -> None:
    queue = twenty_jobs(store)
    program = start("async", FOREVER, None)
    until(lambda: len(program.notes("start")) == 20)
    program.send(signal.SIGTERM)
    time.sleep(1)
    assert program.process.poll() is None
    program.send(signal.SIGTERM)
    assert program.wait() == 0
    assert len(queue.claim_batch("next", 99)) == 20


# -- Within the process ------------------------------------------------------------------------------------------------


def test_a_stopped_worker_leaves_nothing_behind_and_can_run_again(store: rota.Store, running: Any) -> None:
    worker, seen = Worker(store), list[Any]()

    @worker.handles("a")
    async def handle_async(payload: Any) -> None:
        seen.append(payload)

    worker.handles("s")(seen.append)
    before = worker_threads()
    for number in range(3):
        run = running(worker)
        for name in ("a", "s"):
            store.queue(name).enqueue(number)
        until(lambda number=number: len(seen) == 2 * number + 2)
        run.stop()
        assert worker_threads() == before
        assert sum(map(len, store.session.notifier._waiters.values())) == 0


@pytest.mark.parametrize("missing", ["rota-supervisor", "rota-record", "rota-chores", "rota-claim-q", "rota-handler-q"])
@MEMORY
def test_a_system_without_threads_ends_the_whole_worker(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, missing: str
) -> None:
    """Otherwise some threads would go on and claim jobs whose claims nobody renews."""
    start = threading.Thread.start

    def start_most(thread: threading.Thread) -> None:
        if thread.name == missing:
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_most)
    worker, queue = Worker(store), store.queue("q")
    worker.handles("q")(lambda payload: None)
    queue.enqueue(1)
    before = worker_threads()
    run = running(worker)
    run.join()
    with pytest.raises(RuntimeError, match="can't start new thread"):
        run.stop()
    assert worker_threads() == before
    assert [(job.state, job.attempts) for job in queue.jobs()] == [("pending", 0)]


@ANY_ENGINE
def test_a_job_that_waits_for_a_free_slot_is_released_at_once(store: rota.Store, running: Any) -> None:
    """Not after the grace of the running handlers."""
    worker, go, started = Worker(store), threading.Event(), threading.Event()

    @worker.handles("q", concurrency=1)
    def handle(payload: Any) -> None:
        if payload == "slow":
            started.set()
            go.wait(PATIENCE)

    queue = store.queue("q", max_attempts=1)
    queue.enqueue_many([*["fast"] * 2_000, "slow", *["fast"] * 500])
    run = running(worker)
    assert started.wait(PATIENCE)
    worker.stop()
    until(lambda: queue.stats().processing == 1)
    assert queue.stats().pending == 500
    assert run.is_alive()
    go.set()
    run.join()
    assert queue.stats().dead == 0


@MEMORY
def test_several_calls_of_stop_do_not_end_the_grace(store: rota.Store, running: Any) -> None:
    """Different parts of a program may call it. Only a second signal and ``stop(now=True)`` are in a hurry."""
    worker, go, started = Worker(store), threading.Event(), threading.Event()

    @worker.handles("q")
    async def handle(payload: Any) -> str:
        started.set()
        while not go.is_set():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        return "done"

    queue = store.queue("q", keep_done=60)
    id = queue.enqueue(1)
    run = running(worker)
    assert started.wait(PATIENCE)
    for _ in range(3):
        worker.stop()
    worker.finish()
    # In a hurry, the worker would cancel the handler within half a second.
    time.sleep(1)
    assert run.is_alive()
    go.set()
    run.join()
    job = record(queue, id)
    assert (job.state, job.result, job.releases) == ("done", "done", 0)


@MEMORY
def test_finish_handles_what_is_claimed_and_stop_ends_that(store: rota.Store, running: Any) -> None:
    worker, started = Worker(store, grace=0), list[Any]()

    @worker.handles("q", concurrency=1)
    async def handle(payload: Any) -> None:
        started.append(payload)
        await asyncio.sleep(0.3 if payload == 0 else FOREVER)

    queue = store.queue("q")
    queue.enqueue_many(range(3))
    run = running(worker)
    until(lambda: started)
    worker.finish()
    run.join()
    assert (counts(worker), started) == ({}, [0])
    assert (queue.stats().pending, queue.stats().processing) == (2, 0)
    run = running(worker)
    until(lambda: len(started) == 2)
    worker.finish()
    time.sleep(0.3)
    assert run.is_alive()
    worker.stop()
    run.join()
    assert [(job.state, job.attempts) for job in queue.jobs()] == [("pending", 0)] * 2


@MEMORY
def test_signals_stop_arun_in_the_main_thread(store: rota.Store) -> None:
    """Afterwards, the earlier signal handler is back."""
    worker, earlier = Worker(store), signal.getsignal(signal.SIGTERM)

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        os.kill(os.getpid(), signal.SIGTERM)

    store.queue("q").enqueue(1)
    asyncio.run(asyncio.wait_for(worker.arun(), PATIENCE))
    assert worker.stopped_by == (signal.SIGTERM,)
    assert signal.getsignal(signal.SIGTERM) is earlier
    assert store.queue("q").stats().processing == 0


@MEMORY
def test_a_signal_handler_that_the_program_sets_during_the_run_stays(store: rota.Store) -> None:
    worker, earlier = Worker(store), signal.getsignal(signal.SIGTERM)

    def own(number: int, frame: object) -> None: ...

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        signal.signal(signal.SIGTERM, own)
        worker.stop()

    store.queue("q").enqueue(1)
    try:
        asyncio.run(asyncio.wait_for(worker.arun(), PATIENCE))
        assert signal.getsignal(signal.SIGTERM) is own
    finally:
        signal.signal(signal.SIGTERM, earlier)


@MEMORY
def test_a_signal_handler_that_calls_the_one_of_the_worker_works_after_the_run(store: rota.Store) -> None:
    worker, received, before = Worker(store), list[int](), signal.getsignal(signal.SIGTERM)

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        during: Any = signal.getsignal(signal.SIGTERM)
        signal.signal(signal.SIGTERM, lambda number, frame: during(number, frame))
        worker.stop()

    signal.signal(signal.SIGTERM, lambda number, frame: received.append(number))
    try:
        for _ in range(2):
            store.queue("q").enqueue(1)
            worker.run()
            signal.raise_signal(signal.SIGTERM)
    finally:
        signal.signal(signal.SIGTERM, before)
    assert received == [signal.SIGTERM] * 2


@MEMORY
def test_a_server_gets_the_signal_that_has_stopped_its_worker(store: rota.Store) -> None:
    """Without it, the server would run on without a worker."""
    worker, received, earlier = Worker(store), list[Any](), signal.getsignal(signal.SIGTERM)

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        assert not received

    async def serve() -> None:
        signal.signal(signal.SIGTERM, lambda number, frame: received.append(number))
        await worker.arun()

    store.queue("q").enqueue(1)
    try:
        asyncio.run(asyncio.wait_for(serve(), PATIENCE))
    finally:
        signal.signal(signal.SIGTERM, earlier)
    assert received == [signal.SIGTERM]
    assert store.queue("q").stats().processing == 0


@MEMORY
def test_a_signal_that_comes_twice_at_once_does_not_end_the_grace(
    store: rota.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``dumb-init`` passes on what the supervisor has also sent to the worker."""
    monkeypatch.setattr(runtime, "_ONE_SIGNAL", 1)
    worker, done = Worker(store), list[Any]()

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        for _ in range(2):
            os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.sleep(1.5)
        done.append(payload)

    store.queue("q").enqueue(1)
    asyncio.run(asyncio.wait_for(worker.arun(), PATIENCE))
    assert (done, worker.stopped_by) == ([1], (signal.SIGTERM,))


@MEMORY
def test_a_signal_stops_all_workers_of_the_process(store: rota.Store) -> None:
    workers = [Worker(store), Worker(store)]
    for number, worker in enumerate(workers):
        worker.handles(f"q{number}")(print)

    async def main() -> None:
        running = asyncio.gather(*(worker.arun() for worker in workers))
        while any(worker.health().state != "working" for worker in workers):  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        os.kill(os.getpid(), signal.SIGTERM)
        await running

    asyncio.run(asyncio.wait_for(main(), PATIENCE))
    assert [worker.stopped_by for worker in workers] == [(signal.SIGTERM,)] * 2


@MEMORY
def test_a_stop_while_a_resource_opens_logs_no_error(
    store: rota.Store, running: Any, caplog: pytest.LogCaptureFixture
) -> None:
    worker = Worker(store)
    worker.handles("q")(print)

    @worker.resource
    def pool() -> Any:
        worker.stop()
        yield

    running(worker).join()
    assert caplog.records == []


@MEMORY
@pytest.mark.parametrize("when", ["open", "close"])
@pytest.mark.parametrize("how", ["async", "blocking"])
def test_signals_end_a_resource_that_hangs(store: rota.Store, when: str, how: str) -> None:
    """The next signal cancels it, and the one after that ends code that blocks the event loop."""
    worker = Worker(store)
    worker.handles("q")(print)

    async def hang() -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        if how == "blocking":
            os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.sleep(FOREVER)

    @worker.resource
    async def pool() -> AsyncIterator[None]:
        if when == "open":
            await hang()
        worker.stop()
        yield
        await hang()

    with not_hanging(), pytest.raises(KeyboardInterrupt) if how == "blocking" else nullcontext():
        worker.run()
    assert worker.health().state == "idle"


@MEMORY
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_signals_end_a_process_that_a_task_has_forked(store: rota.Store) -> None:
    """``multiprocessing`` ends its processes with SIGTERM and waits for them."""
    worker, codes = Worker(store), list[Any]()

    @worker.handles("q")
    def fork(payload: Any) -> None:
        here, there = multiprocessing.Pipe()

        def child() -> None:
            there.send("started")
            time.sleep(FOREVER)

        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        # Python loses signals that come to a process at the moment of its fork.
        here.recv()
        process.terminate()
        process.join(PATIENCE)
        codes.append(process.exitcode)
        process.kill()
        worker.stop()

    store.queue("q").enqueue(1)
    worker.run()
    assert codes == [-signal.SIGTERM]


@pytest.mark.parametrize("how", ["its task", "all tasks"])
def test_a_cancelled_run_releases_its_jobs(store: rota.Store, how: str) -> None:
    """The cancellation goes on to the code that awaits the worker."""
    worker, started, queue = Worker(store, grace=FOREVER), list[Any](), store.queue("q", max_attempts=1)
    ids = queue.enqueue_many(range(5))

    @worker.handles("q", concurrency=3)
    async def handle(payload: Any) -> None:
        started.append(payload)
        await asyncio.sleep(FOREVER)

    async def main() -> set[Any]:
        task = asyncio.create_task(worker.arun())
        while len(started) < 3:  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        for one in [task] if how == "its task" else asyncio.all_tasks() - {asyncio.current_task()}:
            one.cancel()
        with not_hanging(), pytest.raises(asyncio.CancelledError):
            await task
        return asyncio.all_tasks() - {asyncio.current_task()}

    assert asyncio.run(main()) == set()
    assert [(record(queue, id).state, record(queue, id).attempts) for id in ids] == [("pending", 0)] * 5
    until(lambda: not worker_threads())


@MEMORY
def test_a_handler_that_returns_when_it_is_cancelled_is_acked(store: rota.Store, running: Any) -> None:
    worker, started = Worker(store, grace=0), threading.Event()

    @worker.handles("q")
    async def handle(payload: Any) -> str:
        started.set()
        try:
            await asyncio.sleep(FOREVER)
        except asyncio.CancelledError:
            return "tidied up"
        return "slept"

    queue = store.queue("q", keep_done=60)
    id = queue.enqueue(1)
    run = running(worker)
    assert started.wait(PATIENCE)
    run.stop()
    assert (record(queue, id).state, record(queue, id).result) == ("done", "tidied up")


@MEMORY
def test_a_handler_that_does_not_end_does_not_hold_up_the_worker(store: rota.Store, running: Any) -> None:
    """One ignores its cancellation, one waits for a function in a thread."""
    worker, started, go = Worker(store, grace=0.2), list[Any](), threading.Event()

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        started.append(payload)
        if payload == "thread":
            await asyncio.to_thread(go.wait, FOREVER)
        while not go.is_set():
            try:
                await asyncio.sleep(FOREVER)
            except asyncio.CancelledError:
                continue

    queue = store.queue("q", max_attempts=1)
    queue.enqueue_many(["stubborn", "thread"])
    run = running(worker)
    until(lambda: len(started) == 2)
    run.stop()
    assert [job.attempts for job in queue.claim_batch("next", 9)] == [1, 1]
    go.set()
