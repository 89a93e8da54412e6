"""Graceful shutdown by signal, `stop` or cancellation."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import signal
import subprocess
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.worker.runtime import signals
from support.wait import FOREVER, WAIT_TIMEOUT, not_hanging, until
from support.workers import (
    ANY_ENGINE,
    MEMORY,
    SQLITE,
    HandlerApp,
    WorkerProcess,
    counts,
    record,
    run_script,
    sleep_jobs,
    worker_threads,
)

LONG = pytest.mark.long
# Shutdown does not depend on the engine, so a few combinations suffice.
KINDS = [
    ("sqlite", "async"),
    ("postgresql", "thread"),
    *(
        pytest.param(*kind, marks=LONG)
        for kind in (("sqlite", "thread"), ("postgresql", "async"), ("sqlite", "process"))
    ),
]


def slots_in(mode: str) -> int:
    """Return the concurrency of `sleep_app.py`. A child process takes about a second of CPU time to start."""
    return 4 if mode == "process" else 20


def queue_with_jobs(store: rota.Store, count: int = 20) -> rota.Queue:
    queue = store.queue("q", max_attempts=1)
    queue.enqueue_many(sleep_jobs(range(count)))
    return queue


@pytest.mark.parametrize(("engine", "mode"), KINDS, indirect=["engine"])
def test_sigterm_lets_running_jobs_finish(store: rota.Store, start: Callable[..., WorkerProcess], mode: str) -> None:
    slots = slots_in(mode)
    queue = queue_with_jobs(store, slots)
    # Processes start one after the other.
    program = start(mode, 4 if mode == "process" else 1.5, FOREVER)
    until(lambda: len(program.events("start")) == slots)
    queue.enqueue_many(sleep_jobs(range(slots, slots + 5)))
    program.send(signal.SIGTERM)
    assert program.wait() == 0
    ended = program.events("end")
    assert len(ended) >= slots
    assert sorted(ended) == sorted(program.events("start"))
    assert program.events("returned") == [""]
    jobs = queue.claim_batch("next", 99)
    assert len(jobs) + len(ended) == slots + 5
    assert all(job.attempts == 1 for job in jobs)
    assert queue.stats().dead == 0


@pytest.mark.parametrize(
    ("engine", "mode", "number"),
    [
        ("sqlite", "async", signal.SIGINT),
        pytest.param("postgresql", "thread", signal.SIGTERM, marks=LONG),
        pytest.param("sqlite", "blocking", signal.SIGTERM, marks=LONG),
        pytest.param("sqlite", "blocking", signal.SIGINT, marks=LONG),
        pytest.param("sqlite", "to_thread", signal.SIGTERM, marks=LONG),
        pytest.param("sqlite", "process", signal.SIGTERM, marks=LONG),
    ],
    indirect=["engine"],
)
def test_jobs_are_released_after_the_grace_period(
    store: rota.Store, start: Callable[..., WorkerProcess], mode: str, number: int
) -> None:
    slots = slots_in(mode)
    queue = queue_with_jobs(store, slots)
    program = start(mode, FOREVER, 0.5)
    until(lambda: len(program.events("start")) >= (1 if mode == "blocking" else slots))
    time.sleep(0.2)
    program.send(number)
    assert program.wait() == 0
    assert program.events("end") == []
    assert b"Traceback" not in program.stderr
    assert b"never retrieved" not in program.stderr
    assert (b"handler_abandoned queue=q job_id=" in program.stderr) == (mode in ("blocking", "thread"))
    jobs = queue.claim_batch("next", 99)
    assert len(jobs) == slots
    assert all(job.attempts == 1 for job in jobs)


@pytest.mark.long
@SQLITE
def test_second_signal_ends_the_grace_period(store: rota.Store, start: Callable[..., WorkerProcess]) -> None:
    queue = queue_with_jobs(store)
    program = start("async", FOREVER, None)
    until(lambda: len(program.events("start")) == 20)
    program.send(signal.SIGTERM)
    until(lambda: program.has_logged("worker_stopping"))  # Any earlier, the second signal would count as a duplicate.
    time.sleep(1)
    assert program.process.poll() is None
    program.send(signal.SIGTERM)
    assert program.wait() == 0
    assert len(queue.claim_batch("next", 99)) == 20


@pytest.mark.usefixtures("patient_shutdown")
def test_stopped_worker_leaks_no_threads_and_can_run_again(store: rota.Store, running: Any) -> None:
    worker, seen = HandlerApp(store), list[Any]()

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
        assert worker_threads() <= before
        assert sum(map(len, store.session.notifier._waiters.values())) == 0


@pytest.mark.parametrize(
    "missing", ["rota-supervisor", "rota-completer", "rota-scheduler", "rota-fetcher", "rota-handler"]
)
@MEMORY
@pytest.mark.usefixtures("patient_shutdown")
def test_failure_to_start_a_thread_stops_the_whole_worker(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, missing: str
) -> None:
    start = threading.Thread.start

    def start_most(thread: threading.Thread) -> None:
        if thread.name == missing:
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_most)
    worker, queue = HandlerApp(store), store.queue("q")
    worker.handles("q")(lambda payload: None)
    queue.enqueue(1)
    before = worker_threads()
    run = running(worker)
    run.join()
    with pytest.raises(RuntimeError, match="can't start new thread"):
        run.stop()
    assert worker_threads() <= before
    assert [(job.state, job.attempts) for job in queue.jobs()] == [("pending", 0)]


@ANY_ENGINE
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_prefetched_jobs_are_released_before_the_grace_period(store: rota.Store, running: Any) -> None:
    worker, go, started = HandlerApp(store), threading.Event(), threading.Event()

    @worker.handles("q", concurrency=1)
    def handle(payload: Any) -> None:
        if payload == "slow":
            started.set()
            go.wait(WAIT_TIMEOUT)

    queue = store.queue("q")
    queue.enqueue_many([*["fast"] * 2_000, "slow", *["fast"] * 500])
    run = running(worker)
    assert started.wait(WAIT_TIMEOUT)
    worker.stop()
    # A claim that was already under way can still lease some jobs, so read both counts at once.
    until(lambda: ((stats := queue.stats()).processing, stats.pending) == (1, 500))
    assert run.is_alive()
    go.set()
    run.join()
    assert queue.stats().dead == 0


@MEMORY
def test_repeated_stop_calls_do_not_end_the_grace_period(store: rota.Store, running: Any) -> None:
    worker, go, started = HandlerApp(store), threading.Event(), threading.Event()

    @worker.handles("q")
    async def handle(payload: Any) -> str:
        started.set()
        while not go.is_set():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        return "done"

    queue = store.queue("q", keep_done=60)
    job_id = queue.enqueue(1)
    run = running(worker)
    assert started.wait(WAIT_TIMEOUT)
    for _ in range(3):
        worker.stop()
    worker.finish()
    # An urgent stop would cancel the handler within half a second.
    time.sleep(1)
    assert run.is_alive()
    go.set()
    run.join()
    job = record(queue, job_id)
    assert (job.state, job.result, job.releases) == ("done", "done", 0)


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_finish_waits_for_claimed_jobs_until_stop_is_called(store: rota.Store, running: Any) -> None:
    worker, started = HandlerApp(store, grace=0), list[Any]()

    @worker.handles("q", concurrency=1)
    async def handle(payload: Any) -> None:
        started.append(payload)
        await asyncio.to_thread(until, lambda: worker.health().state != "working")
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


@pytest.fixture
def survive_sigterm() -> Iterator[None]:
    """Without a handler, `arun` would end the test process some time after it has returned."""
    earlier = signal.signal(signal.SIGTERM, lambda number, frame: None)
    yield
    signal.signal(signal.SIGTERM, earlier)


@MEMORY
@pytest.mark.usefixtures("survive_sigterm")
def test_signal_stops_arun_and_the_previous_handler_is_restored(store: rota.Store) -> None:
    worker, earlier = HandlerApp(store), signal.getsignal(signal.SIGTERM)

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        os.kill(os.getpid(), signal.SIGTERM)

    store.queue("q").enqueue(1)
    asyncio.run(asyncio.wait_for(worker.arun(), WAIT_TIMEOUT))
    assert worker.stop_reason == "signal"
    assert signal.getsignal(signal.SIGTERM) is earlier
    assert store.queue("q").stats().processing == 0


@MEMORY
def test_signal_handler_installed_during_the_run_is_kept(store: rota.Store) -> None:
    worker, earlier = HandlerApp(store), signal.getsignal(signal.SIGTERM)

    def own(number: int, frame: object) -> None: ...

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        signal.signal(signal.SIGTERM, own)
        worker.stop()

    store.queue("q").enqueue(1)
    try:
        asyncio.run(asyncio.wait_for(worker.arun(), WAIT_TIMEOUT))
        assert signal.getsignal(signal.SIGTERM) is own
    finally:
        signal.signal(signal.SIGTERM, earlier)


@MEMORY
def test_chained_signal_handler_works_after_the_run(store: rota.Store) -> None:
    worker, received, before = HandlerApp(store), list[int](), signal.getsignal(signal.SIGTERM)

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
def test_signal_is_forwarded_to_the_embedding_server(store: rota.Store) -> None:
    worker, received, earlier = HandlerApp(store), list[Any](), signal.getsignal(signal.SIGTERM)

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        assert not received

    async def serve() -> None:
        signal.signal(signal.SIGTERM, lambda number, frame: received.append(number))
        await worker.arun()

    store.queue("q").enqueue(1)
    try:
        asyncio.run(asyncio.wait_for(serve(), WAIT_TIMEOUT))
    finally:
        signal.signal(signal.SIGTERM, earlier)
    assert received == [signal.SIGTERM]
    assert store.queue("q").stats().processing == 0


@MEMORY
@pytest.mark.usefixtures("survive_sigterm")
def test_duplicated_signal_does_not_end_the_grace_period(store: rota.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signals, "DUPLICATE_WINDOW", 1)
    worker, done = HandlerApp(store), list[Any]()

    @worker.handles("q")
    async def handle(payload: Any) -> None:
        for _ in range(2):
            os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.sleep(0.5)
        done.append(payload)

    store.queue("q").enqueue(1)
    asyncio.run(asyncio.wait_for(worker.arun(), WAIT_TIMEOUT))
    assert (done, worker.stop_reason) == ([1], "signal")


@MEMORY
@pytest.mark.usefixtures("survive_sigterm")
def test_signal_stops_all_workers_in_the_process(store: rota.Store) -> None:
    workers = [HandlerApp(store), HandlerApp(store)]
    for number, worker in enumerate(workers):
        worker.handles(f"q{number}")(print)

    async def main() -> None:
        running = asyncio.gather(*(worker.arun() for worker in workers))
        while any(worker.health().state != "working" for worker in workers):  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        os.kill(os.getpid(), signal.SIGTERM)
        await running

    asyncio.run(asyncio.wait_for(main(), WAIT_TIMEOUT))
    assert [worker.stop_reason for worker in workers] == ["signal"] * 2


@MEMORY
def test_stop_while_a_resource_opens_logs_no_error(
    store: rota.Store, running: Any, caplog: pytest.LogCaptureFixture
) -> None:
    worker = HandlerApp(store)
    worker.handles("q")(print)

    @worker.resource
    def pool() -> Any:
        worker.stop()
        yield

    running(worker).join()
    assert caplog.records == []


@MEMORY
@pytest.mark.parametrize("when", ["open", "close"])
@pytest.mark.parametrize("mode", ["async", "blocking"])
def test_signals_end_a_hung_resource(store: rota.Store, when: str, mode: str) -> None:
    """The first signal cancels it, and the next interrupts blocking code."""
    worker = HandlerApp(store)
    worker.handles("q")(print)

    async def hang() -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        if mode == "blocking":
            threading.Event().wait(0.1)
            os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.sleep(FOREVER)

    @worker.resource
    async def pool() -> AsyncIterator[None]:
        if when == "open":
            await hang()
        worker.stop()
        yield
        await hang()

    with not_hanging(), pytest.raises(KeyboardInterrupt) if mode == "blocking" else nullcontext():
        worker.run()
    assert worker.health().state == "idle"


@MEMORY
def test_second_signal_interrupts_a_sync_resource_after_a_burst(store: rota.Store) -> None:
    worker, signals_sent = HandlerApp(store), list[int]()
    worker.handles("q")(print)

    @worker.resource
    def client() -> Iterator[None]:
        yield
        for number in (1, 2):
            signals_sent.append(number)
            os.kill(os.getpid(), signal.SIGINT)
            threading.Event().wait(0.1)

    with not_hanging(), pytest.raises(KeyboardInterrupt):
        worker.run(burst=True)
    assert signals_sent == [1, 2]


@MEMORY
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_process_forked_by_a_task_can_be_terminated(store: rota.Store) -> None:
    worker, codes = HandlerApp(store), list[Any]()

    @worker.handles("q")
    def fork(payload: Any) -> None:
        here, there = multiprocessing.Pipe()

        def child() -> None:
            there.send("started")
            time.sleep(FOREVER)

        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        # Python drops signals that arrive during a fork.
        here.recv()
        process.terminate()
        process.join(WAIT_TIMEOUT)
        codes.append(process.exitcode)
        process.kill()
        worker.stop()

    store.queue("q").enqueue(1)
    worker.run()
    assert codes == [-signal.SIGTERM]


@pytest.mark.parametrize("mode", ["its task", "all tasks"])
@pytest.mark.usefixtures("patient_shutdown")
def test_cancelled_run_releases_its_jobs_and_propagates(store: rota.Store, mode: str) -> None:
    worker, started, queue = HandlerApp(store, grace=FOREVER), list[Any](), store.queue("q", max_attempts=1)
    ids, before = queue.enqueue_many(range(5)), worker_threads()

    @worker.handles("q", concurrency=3)
    async def handle(payload: Any) -> None:
        started.append(payload)
        await asyncio.sleep(FOREVER)

    async def main() -> set[Any]:
        task = asyncio.create_task(worker.arun())
        while len(started) < 3:  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        for victim in [task] if mode == "its task" else asyncio.all_tasks() - {asyncio.current_task()}:
            victim.cancel()
        with not_hanging(), pytest.raises(asyncio.CancelledError):
            await task
        return asyncio.all_tasks() - {asyncio.current_task()}

    assert asyncio.run(main()) == set()
    assert [(record(queue, job_id).state, record(queue, job_id).attempts) for job_id in ids] == [("pending", 0)] * 5
    until(lambda: worker_threads() <= before)


@MEMORY
@pytest.mark.usefixtures("patient_shutdown")
def test_handler_that_returns_on_cancellation_is_acked(store: rota.Store, running: Any) -> None:
    worker, started = HandlerApp(store, grace=0), threading.Event()

    @worker.handles("q")
    async def handle(payload: Any) -> str:
        started.set()
        try:
            await asyncio.sleep(FOREVER)
        except asyncio.CancelledError:
            return "tidied up"
        return "slept"

    queue = store.queue("q", keep_done=60)
    job_id = queue.enqueue(1)
    run = running(worker)
    assert started.wait(WAIT_TIMEOUT)
    run.stop()
    assert (record(queue, job_id).state, record(queue, job_id).result) == ("done", "tidied up")


@MEMORY
def test_unstoppable_handlers_do_not_block_shutdown(store: rota.Store, running: Any) -> None:
    worker, started, go = HandlerApp(store, grace=0.2), list[Any](), threading.Event()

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


GROUP_SIGNAL_APP = """
import os, subprocess, sys
import rota

app = rota.App("memory://")

@app.task(max_attempts=1)
def convert() -> None:
    subprocess.run(f"kill {sys.argv[1]}", shell=True, check=True)

os.setsid()
convert.enqueue()
app.run(burst=True)
print(app.store.queue("default").stats().dead)
"""


@pytest.mark.long
@pytest.mark.parametrize(("target", "dead"), [("0", 0), ("$$", 1)], ids=["process-group", "subprocess-only"])
def test_subprocess_terminated_with_the_worker_costs_no_attempt(tmp_path: Path, target: str, dead: int) -> None:
    """Contract: K6."""
    result = run_script(tmp_path, GROUP_SIGNAL_APP, target)
    assert result.stdout == f"{dead}\n", result.stderr


TASK_GROUP_APP = """
import asyncio, os, signal, subprocess, sys
import rota

app = rota.App("memory://")

async def check(program: subprocess.Popen) -> None:
    try:
        raise subprocess.CalledProcessError(program.wait(), program.args)
    except subprocess.CalledProcessError:
        if sys.argv[1] == "Retry":
            raise rota.Retry
        raise

async def convert_all() -> None:
    programs = [subprocess.Popen(["sleep", "300"]) for _ in range(3)]
    os.killpg(0, signal.SIGTERM)
    async with asyncio.TaskGroup() as group:
        for program in programs:
            group.create_task(check(program))

@app.task(max_attempts=1, fail_on=subprocess.CalledProcessError)
def convert() -> None:
    asyncio.run(convert_all())

os.setsid()
result = convert.enqueue()
app.run()
print(result.record().state, result.record().attempts)
"""


@pytest.mark.long
@pytest.mark.parametrize("error", ["CalledProcessError", "Retry"])
def test_subprocesses_of_a_task_group_terminated_with_the_worker_cost_no_attempt(tmp_path: Path, error: str) -> None:
    """Contract: K6, K19."""
    result = run_script(tmp_path, TASK_GROUP_APP, error)
    assert result.stdout == "pending 0\n", result.stderr


@MEMORY
def test_drain_does_not_wait_for_a_stop_signal(store: rota.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rota.worker.handlers.DELIVERY_WINDOW", FOREVER)
    app = rota.App(store)

    @app.task(max_attempts=1, timeout=WAIT_TIMEOUT)
    async def deploy() -> None:
        raise subprocess.CalledProcessError(255, "ssh")

    deploy.enqueue()
    with pytest.raises(subprocess.CalledProcessError):
        app.drain()
    assert "timed_out" not in counts(app)


@MEMORY
@pytest.mark.parametrize("place", ["task", "step"])
@pytest.mark.usefixtures("survive_sigterm")
def test_stop_signal_may_arrive_after_the_subprocess_has_died(
    store: rota.Store, monkeypatch: pytest.MonkeyPatch, style: str, place: str
) -> None:
    """The signal comes from the event loop, which must therefore run meanwhile. Contract: K6."""
    for module in ("worker.handlers", "tasks.workflows._async.steps", "tasks.workflows._sync.steps"):
        monkeypatch.setattr(f"rota.{module}.DELIVERY_WINDOW", 0.5)
    app, loops, compensations = rota.App(store), list[asyncio.AbstractEventLoop](), list[int]()

    def convert() -> None:
        loops[0].call_soon_threadsafe(loops[0].call_later, 0.01, signal.raise_signal, signal.SIGTERM)
        raise subprocess.CalledProcessError(255, "ffmpeg")

    async def aconvert() -> None:
        convert()

    def in_thread() -> None:
        try:
            rota.current_job().step("convert", convert) if place == "step" else convert()
        except rota.StepFailed:
            compensations.append(1)

    async def on_loop() -> None:
        try:
            await (rota.current_job().astep("convert", aconvert) if place == "step" else aconvert())
        except rota.StepFailed:
            compensations.append(1)

    async def main() -> None:
        loops.append(asyncio.get_running_loop())
        await app.arun()

    result = app.task(max_attempts=1)(in_thread if style == "sync" else on_loop).enqueue()
    asyncio.run(asyncio.wait_for(main(), WAIT_TIMEOUT))
    assert (result.record().state, result.record().attempts, compensations) == ("pending", 0, [])


@MEMORY
@pytest.mark.parametrize("grace", [FOREVER, None])
@pytest.mark.parametrize("ending", [{"burst": True}, {"max_jobs": 1}, {"max_memory": "1MB"}], ids=str)
def test_worker_that_ends_by_itself_has_a_grace_period_to_clean_up(
    store: rota.Store, monkeypatch: pytest.MonkeyPatch, ending: dict[str, Any], grace: float | None
) -> None:
    """Contract: K16."""
    # Leave next to no time beyond the grace period.
    for name in ("SHUTDOWN_TIMEOUT", "EXIT_RESERVE"):
        monkeypatch.setattr(f"rota.worker.worker.{name}", 0)
    app, finished = rota.App(store), []

    @app.resource
    async def uploader() -> AsyncIterator[None]:
        yield
        await asyncio.sleep(0.05)
        finished.append("resource")

    @app.on_success
    def report(*_: object) -> None:
        time.sleep(0.05)
        finished.append("hook")

    @app.task
    def export() -> None: ...

    export.enqueue()
    app.run(grace=grace, **ending)

    assert finished == ["hook", "resource"]
    assert store.queue("default").jobs() == []
