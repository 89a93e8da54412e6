"""Tasks in processes of their own: outcomes, a process that dies, one that takes too long, a claim that is lost."""

from __future__ import annotations

import multiprocessing.context
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import rota
from support.wait import PATIENCE

from . import results
from .in_library import of_library
from .in_processes import act, also_of_app, app, of_app, sleep
from .running import Running, counts, until

pytestmark = pytest.mark.parametrize("engine", ["sqlite"], indirect=True)


@pytest.fixture(autouse=True)
def bound(store: rota.Store) -> None:
    app.bind(store)


def record(result: rota.Result[Any]) -> Any:
    return result.record()


def test_every_outcome(running: Callable[..., Running], caplog: pytest.LogCaptureFixture) -> None:
    calls = {"return": 5, "raise": "x", "retry": "y", "fail": "z", "snooze": 100, "die": None, "exit": None}
    calls |= {"result that cannot be sent": 1, "result that cannot be received": 1, "snooze without delay": None}
    jobs = {how: act.using(group=how).enqueue(how, value) for how, value in calls.items()}
    running(app)
    # While the first processes start, the worker also releases jobs that it has claimed ahead.
    until(lambda: counts(app) | {"released": 1} == {"acked": 3, "retried": 5, "failed": 1, "released": 1})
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
    assert "died while it handled this job: killed by SIGKILL" in record(jobs["die"]).last_error
    assert "died while it handled this job: exit status 3" in record(jobs["exit"]).last_error
    for how in ("result that cannot be sent", "result that cannot be received"):
        # The work is done, and must not be done again.
        assert (record(jobs[how]).state, record(jobs[how]).result) == ("done", None)
    dropped = [log for log in caplog.records if log.__dict__.get("event") == "result_dropped"]
    assert {log.__dict__["returned"] for log in dropped} == {"function", "LoadsNowhere"}


def test_a_process_runs_all_tasks_of_its_app(store: rota.Store, running: Callable[..., Running]) -> None:
    """The first one has imported only the library, and does not know its app and the store of it."""
    running(app)
    tasks = of_library, of_app, also_of_app, of_library, of_app
    pids, urls = zip(*[task.enqueue().get(wait=PATIENCE) for task in tasks], strict=True)
    assert set(urls) == {store.queue("shared").session.engine.url}
    assert [pids.index(pid) for pid in pids] == [0, 1, 1, 1, 1]


def test_work_that_was_not_done(running: Callable[..., Running]) -> None:
    running(app)
    for number, (what, message) in enumerate(results.MESSAGES.items(), 1):
        result = act.enqueue("not done", what)
        until(lambda number=number: counts(app) == {"retried": number})
        assert message in record(result).last_error


@pytest.mark.parametrize("end", ["timeout", "lost"])
def test_a_process_that_goes_on_is_killed_and_replaced(
    running: Callable[..., Running], tmp_path: Path, end: str
) -> None:
    """With the program that its task has started."""
    app.queue("slow", concurrency=1, visibility=1 if end == "lost" else 30)
    mark = tmp_path / "process"
    result = sleep.enqueue(str(mark))
    running(app)
    until(lambda: mark.exists() and mark.read_text())
    processes = [Path("/proc", number, "cmdline") for number in mark.read_text().split()]
    assert all(process.read_text() for process in processes)
    if end == "lost":
        assert result.cancel()
        until(lambda: counts(app) == {"lost": 1})
    else:
        until(lambda: counts(app) == {"retried": 1, "timed_out": 1})
        assert record(result).last_error == "timed out after 5 s"
    # A program whose parent is gone may stay for a while, but has no command any more.
    until(lambda: not any(process.exists() and process.read_text() for process in processes))


def test_a_process_that_cannot_start_is_not_the_fault_of_the_job(monkeypatch: pytest.MonkeyPatch) -> None:
    """The worker says so and stops, instead of using up the attempts of all jobs."""
    monkeypatch.setenv("ROTA_TEST_BROKEN", "1")
    jobs = [act.enqueue("return", number) for number in range(3)]
    run = Running(app)
    run.join()
    assert "a process of act cannot start, it ended with exit status 1" in str(run.error)
    assert [(record(job).state, record(job).attempts) for job in jobs] == [("pending", 0)] * 3


def test_a_system_that_starts_no_process_is_not_the_fault_of_the_job(monkeypatch: pytest.MonkeyPatch) -> None:
    def start(process: Any) -> None:
        raise OSError("too many open files")

    monkeypatch.setattr(multiprocessing.context.SpawnProcess, "start", start)
    job = act.enqueue("return")
    run = Running(app)
    run.join()
    assert str(run.error) == "a process of act cannot start: too many open files"
    assert (record(job).state, record(job).attempts) == ("pending", 0)


def test_a_script_without_a_guard_is_told_so(sqlite_file: Path, url: str) -> None:
    """Its processes import it, and each would run a worker of its own."""
    program = sqlite_file.with_name("script.py")
    program.write_text(UNGUARDED.format(url=url))
    ended = subprocess.run([sys.executable, program], check=False, timeout=PATIENCE, capture_output=True, text=True)
    assert ended.returncode == 1
    assert 'write app.run() under if __name__ == "__main__":' in ended.stderr
    with rota.open(url) as store:
        assert [(job.state, job.attempts) for job in store.queue("default").jobs()] == [("pending", 0)]


def test_a_main_program_that_no_process_can_import_is_named(tmp_path: Path) -> None:
    """Python does not import the ``__main__.py`` of a package or a zip file in another process."""
    (tmp_path / "__main__.py").write_text(UNGUARDED.format(url=f"sqlite:///{tmp_path / 'rota.db'}"))
    ended = subprocess.run([sys.executable, tmp_path], check=False, timeout=PATIENCE, capture_output=True, text=True)
    assert "move the task to a module of its own" in ended.stderr


UNGUARDED = """
import rota

app = rota.App({url!r})


@app.task(processes=True)
def work() -> None: ...


if __name__ == "__main__":
    work.enqueue()
app.run()
"""


def test_a_program_ends_although_its_worker_still_runs(tmp_path: Path) -> None:
    """The processes ignore SIGTERM, with which ``multiprocessing`` ends those that are left."""
    program = tmp_path / "script.py"
    program.write_text(ENDS_FIRST)
    ended = subprocess.run([sys.executable, program], check=False, timeout=PATIENCE, capture_output=True, text=True)
    assert (ended.returncode, ended.stdout) == (0, "7\n"), ended.stderr


def test_a_worker_may_itself_be_a_daemon_of_multiprocessing(tmp_path: Path) -> None:
    """Such a process cannot start others, unless the worker allows it."""
    program = tmp_path / "script.py"
    program.write_text(IN_DAEMON)
    ended = subprocess.run(
        [sys.executable, program], check=False, timeout=PATIENCE, capture_output=True, text=True, cwd=tmp_path
    )
    assert (ended.returncode, ended.stdout) == (0, "7\n"), ended.stderr


# Its worker runs beside the main program, which ends first.
WORKS_ASIDE = """
import multiprocessing
import threading

import rota

app = rota.App("URL")


@app.task(processes=True)
def work(n: int) -> int:
    return n


if __name__ == "__main__":
    result = work.enqueue(7)
    START(target=app.run, daemon=True).start()
    print(result.get(wait=50))
"""
IN_DAEMON = WORKS_ASIDE.replace("URL", "sqlite:///jobs.db?durability=normal").replace(
    "START", "multiprocessing.Process"
)
ENDS_FIRST = WORKS_ASIDE.replace("URL", "memory://").replace("START", "threading.Thread")


def test_a_program_may_change_its_folder(tmp_path: Path) -> None:
    """Its processes use the same file, although the URL is relative."""
    program = tmp_path / "script.py"
    program.write_text(CHANGES_FOLDER)
    ended = subprocess.run(
        [sys.executable, program], check=False, timeout=PATIENCE, capture_output=True, text=True, cwd=tmp_path
    )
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
