"""A job that crashes or freezes its worker does not take healthy jobs to the dead-letter queue."""

from __future__ import annotations

import logging
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.faults import Faults
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import (
    MEMORY,
    SQLITE,
    HandlerApp,
    counts,
    is_empty,
    logged,
    run_script,
)

DURABLE = ["sqlite", "postgresql", "valkey"]
POISON_APP = """
import os, signal, sys, time
import rota

app = rota.App(sys.argv[1])
for name in ("a", "b"):
    app.queue(name, visibility=3)

@app.task(queue="a")
def work(seconds: float, is_poison: bool) -> None:
    if is_poison:
        time.sleep(seconds / 5)
        os.kill(os.getpid(), signal.SIGKILL)
    time.sleep(seconds)

app.run()
"""


def enqueue_jobs(queue: rota.Queue, count: int, poison: set[int], seconds: float) -> set[int]:
    """Enqueue jobs for `POISON_APP`, and return the IDs of those that kill the worker."""
    specs = [rota.JobSpec({"seconds": seconds, "is_poison": n in poison}, name="work") for n in range(count)]
    job_ids = queue.enqueue_many(specs)
    return {job_ids[n] for n in poison}


def supervise(url: str, queues: list[rota.Queue], workers: int = 1) -> None:
    """Restart crashed workers until the queues are empty."""
    command = [sys.executable, "-c", POISON_APP, url]
    processes = [subprocess.Popen(command) for _ in range(workers)]

    def is_finished() -> bool:
        time.sleep(0.1)
        for index, process in enumerate(processes):
            if process.poll() is not None:
                assert process.returncode == -9
                processes[index] = subprocess.Popen(command)
        return is_empty(*queues)

    try:
        until(is_finished, FOREVER)
    finally:
        for process in processes:
            process.kill()
            process.wait()


def enqueue_suspects(queue: rota.Queue, clock: ManualClock, payloads: list[Any]) -> None:
    """Enqueue jobs and let two of their three leases expire."""
    queue.enqueue_many(payloads)
    for _ in range(2):
        assert len(queue.claim_batch("crashed", len(payloads), visibility=1)) == len(payloads)
        clock.advance(2)


@pytest.mark.long
@SQLITE
def test_poison_job_spares_its_slow_neighbours(store: rota.Store, url: str) -> None:
    """Contract: K2."""
    queue = store.queue("a")
    poison = enqueue_jobs(queue, 30, {0}, seconds=0.2)
    supervise(url, [queue])
    (dead,) = queue.jobs("dead")
    assert {dead.id} == poison
    assert (dead.reason, dead.last_error, dead.worker_lost) == ("max attempts exceeded", "max attempts exceeded", True)


@pytest.mark.long
@pytest.mark.parametrize("engine", DURABLE, indirect=True)
def test_only_the_poison_job_in_a_backlog_dies(store: rota.Store, url: str) -> None:
    """Contract: K1, K2."""
    queue = store.queue("a", keep_done=FOREVER)
    poison = enqueue_jobs(queue, 3_000, {2_000}, seconds=0.001)
    supervise(url, [queue])
    assert {job.id for job in queue.jobs("dead")} == poison
    assert queue.stats().done == 2_999


@pytest.mark.long
@pytest.mark.parametrize("engine", DURABLE, indirect=True)
def test_poison_job_spares_other_queues_and_workers(store: rota.Store, url: str) -> None:
    """Contract: K2."""
    queues = [store.queue("a"), store.queue("b")]
    poison = [enqueue_jobs(queue, 600, {200} if queue.name == "a" else set(), seconds=0.002) for queue in queues]
    supervise(url, queues, workers=3)
    assert [{job.id for job in queue.jobs("dead")} for queue in queues] == poison


@pytest.mark.long
@SQLITE
def test_crash_costs_at_most_one_single_attempt_job_per_slot(store: rota.Store, url: str) -> None:
    """Contract: K1."""
    queue = store.queue("a", max_attempts=1)
    enqueue_jobs(queue, 1_000, {700}, seconds=0.001)
    assert subprocess.run([sys.executable, "-c", POISON_APP, url], check=False, timeout=WAIT_TIMEOUT).returncode == -9
    assert 1 <= queue.stats().processing <= 10


@pytest.mark.usefixtures("keep_waiting_jobs")
def test_worker_holds_one_suspect_and_keeps_claiming(
    manual_store: rota.Store, clock: ManualClock, running: Any
) -> None:
    """Contract: K2."""
    app, proceed, started = HandlerApp(manual_store), threading.Semaphore(0), list[Any]()
    queues = [manual_store.queue("a"), manual_store.queue("b")]

    def handle(payload: Any) -> None:
        started.append(payload)
        if payload == "suspect":
            proceed.acquire(timeout=WAIT_TIMEOUT)

    for queue in queues:
        app.handles(queue.name)(handle)
        enqueue_suspects(queue, clock, ["suspect"] * 2)
    running(app)
    for count in range(1, 5):
        until(lambda count=count: started.count("suspect") == count)
        for queue in queues:
            queue.enqueue_many(["healthy"] * 30)
        until(lambda count=count: started.count("healthy") == 60 * count)
        assert started.count("suspect") == count
        assert not any(job.releases for queue in queues for job in queue.jobs())
        proceed.release()
    until(lambda: is_empty(*queues))


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs", "without_polls")
def test_jobs_behind_a_suspect_need_no_poll(manual_store: rota.Store, clock: ManualClock, running: Any) -> None:
    """The healthy jobs start beside the first suspect, and the second suspect starts after it."""
    app, queue, healthy = HandlerApp(manual_store), manual_store.queue("q"), list[Any]()

    @app.handles("q")
    def handle(payload: str) -> None:
        if payload == "healthy":
            healthy.append(payload)
        else:
            until(lambda: len(healthy) == 3)
            time.sleep(0.05)

    enqueue_suspects(queue, clock, ["suspect"] * 2)
    queue.enqueue_many(["healthy"] * 3)
    running(app)
    until(lambda: counts(app) == {"acked": 5})


@MEMORY
def test_queues_take_turns_to_claim_a_suspect(
    manual_store: rota.Store, clock: ManualClock, running: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, a queue that is part of every round of claims would starve the other's suspect. Contract: K2."""
    monkeypatch.setattr("rota.worker.poller.Poller.ready_queues", lambda poller: ["busy", "quiet"])
    app = HandlerApp(manual_store)
    for name in ("busy", "quiet"):
        app.handles(name)(lambda payload: None)
    enqueue_suspects(manual_store.queue("quiet"), clock, ["suspect"])
    running(app)
    until(lambda: counts(app) == {"acked": 1})


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_redelivered_job_shrinks_the_prefetch_buffer(
    manual_store: rota.Store, clock: ManualClock, running: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another crash may follow, which would cost every prefetched job an attempt."""
    monkeypatch.setattr("rota.worker.policy.PREFETCH_SECONDS", FOREVER)
    app, queue, proceed = HandlerApp(manual_store), manual_store.queue("q"), threading.Event()
    app.handles("q", concurrency=2)(lambda payload: payload == "slow" and proceed.wait(FOREVER))
    queue.enqueue_many(["retried", "redelivered"])
    queue.claim_batch("crashed", 2, visibility=1)[0].retry("failed", delay=2)
    queue.enqueue_many(range(100))
    running(app)
    until(lambda: counts(app) == {"acked": 100})
    queue.enqueue("last")  # Once this is counted, the earlier jobs have had their effect on the buffer's size.
    until(lambda: counts(app) == {"acked": 101})
    clock.advance(2)
    until(lambda: counts(app) == {"acked": 103})

    queue.enqueue_many(["slow"] * 50)
    until(lambda: app.health().queues[0].running == 2)
    claimed = queue.stats().processing
    proceed.set()
    assert claimed <= 5


def test_healthy_jobs_cause_no_peek_or_lookup(store: rota.Store) -> None:
    faults, app = Faults(store), HandlerApp(store)
    app.handles("q")(lambda payload: time.sleep(0.002))
    store.queue("q").enqueue_many(range(150))
    app.run(burst=True)
    assert (faults.calls["peek"], faults.calls["get"]) == (0, 0)


@pytest.mark.parametrize("attempts", [1, 3])
def test_last_attempts_after_ordinary_failures_run_concurrently(store: rota.Store, attempts: int) -> None:
    app, barrier, queue = HandlerApp(store), threading.Barrier(4), store.queue("q", max_attempts=attempts)

    @app.handles("q")
    def handle(job: rota.Job) -> None:
        if job.attempts < attempts:
            raise rota.Retry(delay=0)
        if job.payload < 3:
            queue.enqueue(job.payload + 1)
        barrier.wait(WAIT_TIMEOUT)

    queue.enqueue(0)
    app.run(burst=True)
    assert is_empty(queue)
    assert queue.stats().dead == 0


GALLERY_APP = """
import os, signal, sys, time
from functools import partial
from pathlib import Path
import rota

app = rota.App(sys.argv[1])

def note(text):
    with open("notes", "a") as file:
        print(text, file=file)

def make_thumbnail(number):
    if number == 1:
        while Path("notes").read_text().count("healthy") < 4:
            time.sleep(0.01)
        os.kill(os.getpid(), signal.SIGKILL)

@app.task(processes=True, backoff=0)
def gallery():
    rota.current_job().parallel({f"thumbnail {n}": partial(make_thumbnail, n) for n in range(3)})

@gallery.on_dead
def report(job, error):
    note("dead")

@app.task
def healthy():
    note("healthy")
    while "dead" not in Path("notes").read_text():
        time.sleep(0.01)

if __name__ == "__main__":
    Path("notes").touch()
    app.enqueue_many([gallery.item(), *[healthy.item()] * 4])
    app.run(burst=True)
"""


@SQLITE
@pytest.mark.long
def test_poison_parallel_step_in_a_child_process_spares_its_neighbours(
    store: rota.Store, url: str, tmp_path: Path
) -> None:
    """The healthy jobs are running during every crash. Contract: K2."""
    process = run_script(tmp_path, GALLERY_APP, url)
    assert process.returncode == 0, process.stderr
    assert (tmp_path / "notes").read_text().split() == ["healthy"] * 4 + ["dead"]
    (dead,) = store.queue().jobs()
    assert (dead.name, dead.state) == ("gallery", "dead")
    assert "killed by SIGKILL" in dead.last_error


GIL_APP = """
import ctypes, sys, time
import rota

app = rota.App(sys.argv[1])
app.queue("default", visibility=2)

@app.task
def crunch() -> None:
    time.sleep(0.1)
    ctypes.PyDLL(None).sleep(3)

@app.task
def nap() -> None:
    time.sleep(0.5)

app.enqueue_many([crunch.item(), nap.item(), nap.item()])
while (stats := app.store.queue().stats()).pending or stats.processing:
    app.run(burst=True)
    time.sleep(0.1)
"""


@SQLITE
@pytest.mark.long
def test_task_that_holds_the_gil_is_named_and_dies_alone(store: rota.Store, url: str, tmp_path: Path) -> None:
    """Contract: K2, K3."""
    log = run_script(tmp_path, GIL_APP, url).stderr
    stalls = [line for line in log.splitlines() if line.startswith("worker_stalled seconds=")]
    assert any("tasks=[crunch, nap]" in line and "processes=True" in line for line in stalls), log
    assert "worker was lost" in log
    assert [job.name for job in store.queue().jobs()] == ["crunch"]


def test_workflow_that_makes_progress_is_no_longer_a_suspect(
    manual_store: rota.Store, clock: ManualClock, running: Any
) -> None:
    """Contract: K2, F5."""
    app, next_started, queue = HandlerApp(manual_store), threading.Event(), manual_store.queue("q")

    @app.handles("q")
    def handle(payload: str) -> None:
        if payload == "next":
            next_started.set()
        else:
            rota.current_job().step("first", int)
            next_started.wait(FOREVER)

    enqueue_suspects(queue, clock, ["workflow", "next"])
    running(app)
    until(lambda: is_empty(queue))


@pytest.mark.parametrize(("failures", "max_attempts"), [(3, 3), (6, 9)], ids=["redriven", "many-attempts"])
@pytest.mark.parametrize("crashes", [True, False])
def test_earlier_failures_do_not_hide_a_lost_lease(
    manual_store: rota.Store, clock: ManualClock, caplog: Any, failures: int, max_attempts: int, crashes: bool
) -> None:
    """Contract: K2."""
    caplog.set_level(logging.INFO)
    app, queue = HandlerApp(manual_store), manual_store.queue("q", max_attempts=max_attempts)
    app.handles("q")(lambda payload: None)
    job_id = queue.enqueue(1)
    for attempt in range(failures + 2):
        (job,) = queue.claim_batch("earlier", 1, visibility=1)
        if attempt < failures or not crashes:
            job.retry("failed", delay=0)
        clock.advance(2)
        queue.redrive([job_id])
    app.run(burst=True)
    assert bool(logged(caplog, "suspect_claimed")) == crashes
