"""Tasks with `processes=True`."""

from __future__ import annotations

import errno
import itertools
import multiprocessing.context
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.worker import config, dispatcher, policy, watchdog
from rota.worker.config import cpu_count
from rota.worker.executors import process
from support.cli import is_alive
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import WorkerThread, counts, logged, run_script
from worker import results
from worker.process_app import act, app, app_task, in_thread, other_app_task, sleep
from worker.process_library import library_task

pytestmark = pytest.mark.parametrize("engine", ["sqlite"], indirect=True)


@pytest.fixture(autouse=True)
def bound(store: rota.Store) -> None:
    app.bind(store)


def record(result: rota.Result[Any]) -> Any:
    return result.record()


@pytest.mark.usefixtures("keep_waiting_jobs")
def test_every_outcome_crosses_the_process_boundary(running: Callable[..., WorkerThread]) -> None:
    calls = {"return": 5, "raise": "x", "retry": "y", "fail": "z", "snooze": 100, "die": None, "exit": None}
    calls |= {"result that cannot be sent": 1, "result that cannot be received": 1, "snooze without delay": None}
    jobs = {mode: act.using(group=mode).enqueue(mode, value) for mode, value in calls.items()}
    running(app)
    until(lambda: counts(app) == {"acked": 1, "retried": 5, "failed": 3, "released": 1})
    until(lambda: {group.name for group in app.store.queue("q").groups(paused=True)} == {"retry", "snooze"})
    number, pid = jobs["return"].get(wait=0)  # type: ignore[misc]
    assert (number, pid != os.getpid()) == (5, True)
    assert record(jobs["raise"]).attempts == 1
    assert "in act" in record(jobs["raise"]).last_error
    assert record(jobs["raise"]).last_error.endswith("LookupError: x")
    assert record(jobs["retry"]).last_error == "y"
    assert (record(jobs["fail"]).state, record(jobs["fail"]).last_error) == ("dead", "z")
    assert record(jobs["snooze"]).attempts == 0
    assert record(jobs["snooze"]).releases > 0
    assert "no attribute 'delay'" in record(jobs["snooze without delay"]).last_error
    assert "died: killed by SIGKILL" in record(jobs["die"]).last_error
    assert "died: exit status 3" in record(jobs["exit"]).last_error
    assert "a function, cannot be stored" in record(jobs["result that cannot be sent"]).last_error
    assert "a Unloadable, cannot be stored" in record(jobs["result that cannot be received"]).last_error


@pytest.mark.long
def test_one_child_runs_tasks_of_the_app_and_its_libraries(
    store: rota.Store, running: Callable[..., WorkerThread]
) -> None:
    running(app)
    tasks = library_task, app_task, other_app_task, library_task, app_task
    pids, urls = zip(*[task.enqueue().get(wait=WAIT_TIMEOUT) for task in tasks], strict=True)
    assert set(urls) == {store.url}
    assert len(set(pids)) == 1


@pytest.mark.long
def test_unfinished_work_is_an_error(running: Callable[..., WorkerThread]) -> None:
    running(app)
    for number, (what, message) in enumerate(results.MESSAGES.items(), 1):
        result = act.enqueue("not done", what)
        until(lambda number=number: sum(counts(app).values()) == number)
        assert message in record(result).last_error
        assert (record(result).state == "dead") == (what in results.NOT_RETRIED)


@pytest.mark.long
@pytest.mark.parametrize("end", ["timeout", "lost"])
@pytest.mark.usefixtures("frequent_renewals")
def test_interrupted_child_is_killed_with_its_subprocesses(
    running: Callable[..., WorkerThread], tmp_path: Path, end: str
) -> None:
    app.queue("slow", concurrency=1, visibility=60)
    mark = tmp_path / "process"
    result = sleep.enqueue(str(mark))
    running(app)
    until(lambda: mark.exists() and mark.read_text())
    processes = [int(number) for number in mark.read_text().split()]
    assert all(map(is_alive, processes))
    if end == "lost":
        assert result.cancel()
        until(lambda: counts(app) == {"lost": 1})
    else:
        until(lambda: counts(app) == {"retried": 1, "timed_out": 1})
        assert record(result).last_error.endswith("TimeoutError: timed out after 3 s")
    until(lambda: not any(map(is_alive, processes)))


def test_children_start_with_a_worker_that_has_process_tasks(running: Callable[..., WorkerThread]) -> None:
    app.queue("plain")
    before = set(multiprocessing.active_children())
    for queue, expected in ("plain", 0), ("shared", 1):
        worker = running(app, queues=[queue], concurrency=1)
        assert len(set(multiprocessing.active_children()) - before) == expected
        worker.stop()


def test_job_without_a_child_is_left_to_other_workers(
    running: Callable[..., WorkerThread], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Contract: K11."""
    monkeypatch.setattr(config, "cpu_count", lambda: 1)
    monkeypatch.setattr(watchdog, "MAX_START_WAIT", 0.2)
    monkeypatch.setattr(dispatcher, "YIELD_SECONDS", FOREVER)
    app.queue("mixed")
    first = act.using(queue="mixed").enqueue("hang")
    second = act.using(queue="mixed").enqueue("hang")
    running(app, queues=["mixed"])
    until(lambda: counts(app).get("released"))

    time.sleep(0.1)  # Otherwise, this worker would claim it again now.
    job = app.store.queue("mixed").claim_one()
    assert (job.id, job.attempts) in [(first.id, 1), (second.id, 1)]


@pytest.mark.long
def test_burst_outlasts_the_pause_that_leaves_a_job_to_other_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Meanwhile the worker holds no job and claims none, yet the queue is not empty."""
    monkeypatch.setattr(config, "cpu_count", lambda: 1)
    monkeypatch.setattr(watchdog, "MAX_START_WAIT", 0.1)
    monkeypatch.setattr(dispatcher, "YIELD_SECONDS", 2)
    app.queue("mixed")
    results = [act.using(queue="mixed").enqueue("return") for _ in range(2)]
    app.run(queues=["mixed"], burst=True)
    assert [record(result).state for result in results] == ["done", "done"]


@pytest.mark.long
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_job_without_a_child_passes_its_slot_to_a_prefetched_job(
    running: Callable[..., WorkerThread], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(config, "cpu_count", lambda: 1)
    monkeypatch.setattr(dispatcher, "YIELD_SECONDS", FOREVER)
    for name in ("PREFETCH_SECONDS", "SLOW_JOB_SECONDS"):
        monkeypatch.setattr(policy, name, FOREVER)
    hang, slots = act.using(queue="threads").item("hang"), config.DEFAULT_CONCURRENCY
    app.enqueue_many([*[in_thread.item()] * 100, *[hang] * slots, in_thread.item()])
    running(app, queues=["threads"])
    until(lambda: counts(app) == {"acked": 100} and app.health().queues[0].running)
    until(lambda: app.health().queues[0].waiting == slots)

    monkeypatch.setattr(watchdog, "MAX_START_WAIT", 0)
    until(lambda: counts(app) == {"acked": 101, "released": slots - 1})


@pytest.mark.long
def test_import_error_in_a_child_stops_the_worker_without_consuming_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ROTA_TEST_BROKEN", "1")
    jobs = [act.enqueue("return", number) for number in range(3)]
    run = WorkerThread(app)
    run.join()
    assert "failed to start (exit status 1)" in str(run.error)
    assert [(record(job).state, record(job).attempts) for job in jobs] == [("pending", 0)] * 3


def test_spawn_failure_stops_the_worker_without_consuming_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    def start(process: Any) -> None:
        raise OSError("too many open files")

    monkeypatch.setattr(multiprocessing.context.SpawnProcess, "start", start)
    job = act.enqueue("return")
    run = WorkerThread(app)
    run.join()
    assert str(run.error) == "cannot start a child process: too many open files"
    assert (record(job).state, record(job).attempts) == ("pending", 0)


@pytest.mark.long
def test_worker_exits_once_its_working_directory_is_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Contract: K11."""
    monkeypatch.setattr(process, "START_RETRY_INTERVAL", 0.05)
    (release := tmp_path / "release").mkdir()
    monkeypatch.chdir(release)
    run = WorkerThread(app, concurrency=1)
    act.enqueue("return", 1).get(wait=WAIT_TIMEOUT)
    release.rmdir()

    act.enqueue("die")
    jobs = app.enqueue_many([act.item("return", 2)] * 50)

    run.join()
    assert "working directory was deleted" in str(run.error)
    assert len(logged(caplog, "process_start_failed")) == process.MAX_START_FAILURES
    assert {(record(job).state, record(job).attempts) for job in jobs} == {("pending", 0)}


@pytest.mark.long
def test_worker_outlasts_short_lacks_of_descriptors_and_jobs_that_kill_their_child(
    running: Callable[..., WorkerThread], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Contract: K11."""
    monkeypatch.setattr(process, "START_RETRY_INTERVAL", 0.01)
    monkeypatch.setattr(process, "MAX_START_FAILURES", 1)
    monkeypatch.setattr(process, "MAX_SHORTAGE_START_FAILURES", 4)
    spawn, starts = multiprocessing.context.SpawnProcess.start, itertools.count(1)

    def start(child: Any) -> None:
        if next(starts) % 4:
            raise OSError(errno.EMFILE, "Too many open files")
        spawn(child)

    monkeypatch.setattr(multiprocessing.context.SpawnProcess, "start", start)
    running(app, concurrency=1)
    for _ in range(2):
        poison = act.enqueue("die")
        until(lambda poison=poison: record(poison).last_error)

    assert act.enqueue("return", 1).get(wait=WAIT_TIMEOUT)
    assert len(logged(caplog, "process_start_failed")) >= 4


@pytest.mark.long
def test_script_without_a_main_guard_gets_advice(sqlite_file: Path, url: str) -> None:
    program = sqlite_file.with_name("script.py")
    program.write_text(UNGUARDED.format(url=url))
    ended = subprocess.run([sys.executable, program], check=False, timeout=WAIT_TIMEOUT, capture_output=True, text=True)
    assert ended.returncode == 1
    assert 'put app.run() under if __name__ == "__main__":' in ended.stderr
    with rota.open(url) as store:
        assert [(job.state, job.attempts) for job in store.queue("default").jobs()] == [("pending", 0)]


@pytest.mark.long
def test_unimportable_main_module_gets_advice(tmp_path: Path) -> None:
    (tmp_path / "__main__.py").write_text(UNGUARDED.format(url=f"sqlite:///{tmp_path / 'rota.db'}"))
    ended = subprocess.run(
        [sys.executable, tmp_path], check=False, timeout=WAIT_TIMEOUT, capture_output=True, text=True
    )
    assert "move the task to its own module" in ended.stderr


UNGUARDED = """
import rota

app = rota.App({url!r})


@app.task(processes=True)
def work() -> None: ...


if __name__ == "__main__":
    work.enqueue()
app.run()
"""


@pytest.mark.long
def test_program_can_exit_while_its_worker_has_children(tmp_path: Path) -> None:
    ended = run_script(tmp_path, IN_THREAD)
    assert (ended.returncode, ended.stdout) == (0, "7\n"), ended.stderr


@pytest.mark.long
def test_worker_can_be_a_daemonic_process(tmp_path: Path) -> None:
    ended = run_script(tmp_path, IN_DAEMON)
    assert (ended.returncode, ended.stdout) == (0, "7\n"), ended.stderr


# The worker runs in the background, and the main program exits first.
BACKGROUND_WORKER = """
import multiprocessing
import threading

import rota

app = rota.App("URL")


@app.task(processes=True)
def work(n: int) -> int:
    return n


def run_worker() -> None:
    app.run()


if __name__ == "__main__":
    result = work.enqueue(7)
    START(target=run_worker, daemon=True).start()
    print(result.get(wait=50))
"""
IN_DAEMON = BACKGROUND_WORKER.replace("URL", "sqlite:///jobs.db?durability=normal").replace(
    "START", "multiprocessing.Process"
)
IN_THREAD = BACKGROUND_WORKER.replace("URL", "memory://").replace("START", "threading.Thread")


@pytest.mark.long
def test_children_find_a_relative_sqlite_path_after_chdir(tmp_path: Path) -> None:
    ended = run_script(tmp_path, CHANGES_FOLDER)
    assert (ended.returncode, ended.stdout) == (0, "7\n"), ended.stderr


CHANGES_FOLDER = """
import os
import threading

import rota

app = rota.App("sqlite:///jobs.db?durability=normal")


@app.task
def finish(n: int) -> int:
    return n


@app.task(processes=True)
def work(n: int) -> int:
    return finish.enqueue(n).id


if __name__ == "__main__":
    result = work.enqueue(7)
    os.mkdir("other")
    os.chdir("other")
    threading.Thread(target=app.run, daemon=True).start()
    print(app.store.queue().result(result.get(wait=50), wait=50))
"""


def test_concurrency_defaults_to_the_cpu_count(running: Callable[..., WorkerThread]) -> None:
    running(app, queues=["shared"])
    assert app.health().queues[0].concurrency == cpu_count()
