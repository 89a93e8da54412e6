"""A task's own threads have no current job: they cannot use its ID, and their actions get a warning.

Rota warns once per call site and process, so each test runs in a new process.
"""

from __future__ import annotations

import asyncio
import json
import logging
import pickle
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import rota
from support.wait import until
from support.workers import WorkerThread, run_script

SHOP = """
import asyncio, logging, logging.config, threading
from concurrent.futures import ThreadPoolExecutor
import rota

app = rota.App("sqlite:///jobs.db?durability=normal")
app.queue("default", concurrency=1)

def job_id():
    job = rota.current_job()
    job.progress(0.5)
    return job.id or 0

def in_own_thread(function, *args):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()

def run(task):
    result = task.enqueue()
    app.run(burst=True)
    return result.get(0)

@app.task(max_attempts=1)
def sync_task() -> list[int]:
    return [in_own_thread(job_id) for _ in range(3)]

@app.task(max_attempts=1)
async def async_task() -> list[int]:
    return [await asyncio.get_running_loop().run_in_executor(None, job_id) for _ in range(3)]

@app.task(max_attempts=1, processes=True)
def process_task() -> list[int]:
    return sync_task()
"""
JOB_ID_LINE = SHOP.splitlines().index("    job = rota.current_job()") + 1
WARNING = re.compile(
    r"current_job\(\) at .*script\.py:(\d+) returned a placeholder, because thread '\w[^']*' is not running "
    r"a job\. If the thread works for a task, call current_job\(\) in the task and pass the job to the thread\n"
)
TASKS = ["sync_task", "async_task", pytest.param("process_task", marks=pytest.mark.long)]

DICT_CONFIG = """
handlers = {"console": {"class": "logging.StreamHandler"}}
logging.config.dictConfig({"version": 1, "handlers": handlers, "root": {"handlers": ["console"]}})
"""
# The logging guide's filter.
JOB_FILTER = """
def add_job(record):
    job = rota.current_job()
    record.job = f"{job.name}[{job.id}]" if job.id else "-"
    return True

handler = logging.StreamHandler()
handler.addFilter(add_job)
logging.root.addHandler(handler)
"""


def evaluate(folder: Path, setup: str, expression: str) -> tuple[str, list[int]]:
    """Run `SHOP` and `setup` in a new process. Return the printed expression, and the line numbers in its warnings."""
    process = run_script(folder, f"{SHOP}{setup}\nif __name__ == '__main__':\n    print({expression})")

    assert (process.returncode, WARNING.sub("", process.stderr).strip()) == (0, "")
    return process.stdout.strip(), [int(line) for line in WARNING.findall(process.stderr)]


@pytest.mark.long
@pytest.mark.parametrize("setup", ["", DICT_CONFIG], ids=["default", "dictConfig"])
@pytest.mark.parametrize("task", TASKS)
def test_a_thread_gets_id_0_and_one_warning(tmp_path: Path, task: str, setup: str) -> None:
    assert evaluate(tmp_path, setup, f"run({task})") == ("[0, 0, 0]", [JOB_ID_LINE])


@pytest.mark.long
def test_each_call_site_is_reported_once_for_all_jobs(tmp_path: Path) -> None:
    setup = """
@app.task
def elsewhere() -> bool:
    return in_own_thread(lambda: rota.current_job().ack())
"""
    _, lines = evaluate(tmp_path, setup, "[run(task) for task in (sync_task, elsewhere, async_task, elsewhere)]")

    assert lines == [JOB_ID_LINE, len((SHOP + setup).splitlines())]


@pytest.mark.long
@pytest.mark.parametrize("task", TASKS)
def test_a_job_that_is_passed_to_a_thread_works_there(tmp_path: Path, task: str) -> None:
    """This is the advice of the warning and of the guides."""
    setup = f"""
app.queue("default", concurrency=1, limits=["tokens"])

def send(job):
    job.spend("tokens", 1_000)
    job.progress(0.5)
    job.emit(job.id)

@app.task(keep_done=600, processes={task == "process_task"})
{"async " if task == "async_task" else ""}def announce():
    in_own_thread(send, rota.current_job())

def observe():
    app.store.set_limit("tokens", rate="1/h burst 10")
    result = announce.enqueue()
    app.run(burst=True)
    is_in_debt = app.store.limits()[0].next_start_at > app.store.now() + 900 * 3600
    return [entry.value for entry in result.stream()] == [result.id], result.record().progress.done, is_in_debt
"""
    assert evaluate(tmp_path, setup, "observe()") == ("(True, 0.5, True)", [])


@pytest.mark.long
def test_a_log_filter_is_not_warned(tmp_path: Path) -> None:
    setup = """
@app.task
def log_in_thread() -> list[int]:
    in_own_thread(logging.warning, "")
    return sync_task()
"""
    assert evaluate(tmp_path, JOB_FILTER + setup, "run(log_in_thread)") == ("[0, 0, 0]", [JOB_ID_LINE])


@pytest.mark.long
def test_to_thread_and_parallel_steps_have_their_job(tmp_path: Path) -> None:
    setup = """
@app.task
async def to_thread() -> bool:
    return await asyncio.to_thread(job_id) == job_id() != 0

@app.task
def parallel() -> bool:
    return rota.current_job().parallel({"first": job_id, "second": job_id}) == [job_id()] * 2
"""
    assert evaluate(tmp_path, setup, "run(to_thread), run(parallel)") == ("True True", [])


@pytest.mark.long
def test_a_direct_call_is_not_warned_while_no_job_is_running(tmp_path: Path) -> None:
    """A unit test may call a task, threads and all, after other tests have run jobs."""
    setup = """
app.task(name="succeeds")(lambda: None)
app.task(name="fails", max_attempts=1)(lambda: 1 / 0)
app.task(name="sleeps")(lambda: rota.current_job().sleep("nap", 600))
logging.getLogger("rota.worker").addFilter(lambda record: False)

@app.task
def snoozes():
    raise rota.Snooze(600)

def run_other_tests():
    for name in ("succeeds", "fails", "sleeps", "snoozes"):
        app.by_name(name).enqueue()
    return app.drain(raises=False)
"""
    assert evaluate(tmp_path, setup, "run_other_tests(), job_id(), sync_task()") == ("4 0 [0, 0, 0]", [])


@pytest.mark.long
def test_the_main_thread_and_rotas_threads_are_not_warned_beside_a_job(tmp_path: Path) -> None:
    setup = """
is_running, may_end = threading.Event(), threading.Event()

@app.task
def wait():
    is_running.set()
    may_end.wait()

def call_beside_a_job():
    wait.enqueue()
    with ThreadPoolExecutor(1) as pool, ThreadPoolExecutor(1, thread_name_prefix="rota-service") as rotas_own:
        pool.submit(app.drain)
        is_running.wait()
        ids = [job_id(), rotas_own.submit(job_id).result()]
        may_end.set()
    return ids
"""
    assert evaluate(tmp_path, setup, "call_beside_a_job()") == ("[0, 0]", [])


@pytest.mark.long
@pytest.mark.parametrize("error", ["OSError", "SystemExit"])
def test_a_log_filter_that_raises_changes_no_outcome(tmp_path: Path, error: str) -> None:
    setup = f"""
refused = []

def refuse(record):
    refused.append(record)
    raise {error}("the disk is full")

logging.getLogger("rota.tasks").addFilter(refuse)
"""
    assert evaluate(tmp_path, setup, "run(sync_task), len(refused)") == ("[0, 0, 0] 1", [])


def run_without_a_job(app: rota.App, place: str, function: Callable[[], Any]) -> rota.records.JobRecord:
    """Call a function from a task, in a place that has no job of its own."""

    def thread(item: int) -> None:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(function).result()

    async def executor(item: int) -> None:
        await asyncio.get_running_loop().run_in_executor(None, function)

    def batch(items: list[int]) -> None:
        function()

    if place == "batch":
        task = app.microbatch(size=1, keep_done=60, backoff=0)(batch)
    else:
        task = app.task(keep_done=60, backoff=0)(thread if place == "thread" else executor)
    result = task.enqueue(1)
    app.drain(raises=False)
    return result.record()


PLACES = pytest.mark.parametrize("place", ["thread", "executor", "batch"])
USES: dict[str, Callable[[Any], Any]] = {
    "f-string": lambda value: f"shop-{value}",
    "percent": lambda value: "shop-%d" % value,  # noqa: UP031
    "tuple": lambda value: str((value, 42)),
    "sum": lambda value: 1000 + value,
    "hash": lambda value: {value: 1},
    "str": str,
    "int": int,
    "pickle": pickle.dumps,
    "json": json.dumps,
}


@PLACES
@pytest.mark.parametrize("use", USES)
def test_using_the_id_dead_letters_the_job(app: rota.App, place: str, use: str) -> None:
    keys = []
    job = run_without_a_job(app, place, lambda: keys.append(USES[use](rota.current_job().id)))

    assert (job.state, keys) == ("dead", [])
    assert ("UnknownJobId" if use == "json" else "read the ID in the task") in job.last_error


def test_a_microbatch_cannot_swallow_that_error(app: rota.App) -> None:
    def charge() -> None:
        with suppress(Exception):
            str(rota.current_job().id)

    assert run_without_a_job(app, "batch", charge).state == "dead"


@PLACES
def test_the_id_can_be_tested_and_logged(app: rota.App, place: str, caplog: pytest.LogCaptureFixture) -> None:
    def trace() -> None:
        job = rota.current_job()
        logging.getLogger("shop").warning("%s %d %s %s %s %r", job.id, job.id, not job.id, job.id == 0, job.id > 0, job)

    assert run_without_a_job(app, place, trace).state == "done"
    assert caplog.messages == ["0 0 True True False <CurrentJob 0 None, attempt 1>"]


@pytest.mark.parametrize("module", ["flask.app", "django.core.handlers.base", "logging"])
def test_a_web_request_or_a_log_filter_gets_a_real_zero(app: rota.App, module: str) -> None:
    ids, library = [], {"__name__": module}
    exec("def call(function): function()", library)
    run_without_a_job(app, "thread", lambda: library["call"](lambda: ids.append(rota.current_job().id)))

    assert json.dumps(ids) == "[0]"


def test_a_thread_has_no_id_between_a_workers_jobs(app: rota.App) -> None:
    app.task(lambda: None, name="idle")
    worker = WorkerThread(app)
    try:
        with ThreadPoolExecutor(1) as pool:
            until(lambda: not isinstance(pool.submit(rota.current_job).result().id, int))
    finally:
        worker.stop()
