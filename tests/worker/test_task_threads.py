"""Threads that outlive their jobs, when the worker's process exits. Contract: K16."""

from __future__ import annotations

import subprocess
import sys
import threading
from pathlib import Path

import pytest

import rota
from rota.utils import task_threads
from support.wait import WAIT_TIMEOUT

APP = """
import os, signal, threading, time
from concurrent.futures import ThreadPoolExecutor
import rota
from rota.cli import apps
from rota.worker.executors import process

apps._THREAD_EXIT_TIMEOUT, process.CLEANUP_TIMEOUT = 0, 0.3
app, pool = rota.App("sqlite:///jobs.db"), ThreadPoolExecutor()

@app.task(queue="later")
def audit(): ...

def send():
    threading.main_thread().join()
    time.sleep(0.6)
    audit.enqueue()

def start(target=send, **options):
    threading.Thread(target=target, name="mailer", **options).start()

@app.task
def plain():
    start()

@app.task
def nested():
    start(start)

@app.task
async def coroutine():
    start()

@app.task(processes=True)
def child():
    start()

@app.task
def endless():
    start(threading.Event().wait)

@app.task
def harmless():
    pool.submit(int).result()
    start(threading.Event().wait, daemon=True)

@app.task
def impatient():
    start(threading.Event().wait)
    for _ in range(2):
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(0.2)
"""


def work(folder: Path, task: str, grace: float) -> subprocess.CompletedProcess[str]:
    (folder / "mail.py").write_text(APP)
    with rota.open(f"sqlite:///{folder}/jobs.db") as store:
        store.queue().enqueue({}, name=task)
    command = [sys.executable, "-m", "rota", "worker", "mail", "--burst", "-Q", "default", "--grace", str(grace)]
    return subprocess.run(command, cwd=folder, check=False, capture_output=True, text=True, timeout=WAIT_TIMEOUT)


@pytest.mark.long
@pytest.mark.parametrize("task", ["plain", "nested", "coroutine", "child"])
def test_exit_waits_for_a_thread_which_can_still_enqueue(tmp_path: Path, task: str) -> None:
    done = work(tmp_path, task, grace=600)
    with rota.open(f"sqlite:///{tmp_path}/jobs.db") as store:
        assert (done.returncode, store.queue("later").stats().pending) == (0, 1), done.stderr


@pytest.mark.long
def test_endless_thread_is_named_when_the_grace_period_ends(tmp_path: Path) -> None:
    done = work(tmp_path, "endless", grace=0.2)
    assert (done.returncode, "without waiting for these threads: mailer" in done.stderr) == (0, True)


@pytest.mark.long
@pytest.mark.parametrize(("task", "status"), [("harmless", 0), ("impatient", 143)])
def test_exit_waits_for_no_daemon_or_idle_pool_nor_after_a_second_signal(
    tmp_path: Path, task: str, status: int
) -> None:
    assert work(tmp_path, task, grace=600).returncode == status


def test_python_copies_the_daemon_flag_unconverted() -> None:
    task_threads.check_inheritance()


def test_worker_refuses_a_python_that_converts_the_flag(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threading.Thread, "daemon", property(lambda thread: bool(thread._daemonic)))
    app = rota.App("memory://")
    app.task(lambda: None, name="work")
    with pytest.raises(RuntimeError, match="cannot find the threads that its tasks start"):
        app.run(burst=True)
