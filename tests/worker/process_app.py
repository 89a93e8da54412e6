"""Tasks with `processes=True`. Child processes import this module."""

from __future__ import annotations

import multiprocessing
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import rota
from worker.process_library import library
from worker.results import FUNCTIONS, result_that_cannot_be_received

app = rota.App("memory://")
app.include(library)


class Closed(rota.Snooze):
    def __init__(self) -> None:
        """Set no delay."""


@app.task(queue="q", processes=True, backoff=600)
def act(mode: str, value: Any = None) -> object:
    match mode:
        case "return":
            return [value, os.getpid()]
        case "result that cannot be sent":
            return lambda: value
        case "result that cannot be received":
            return result_that_cannot_be_received(value)
        case "progress":
            rota.current_job().progress(*value)
        case "raise":
            raise LookupError(value)
        case "retry":
            raise rota.Retry(delay=600, reason=value, pause="group")
        case "fail":
            raise rota.Fail(value)
        case "snooze":
            raise rota.Snooze(value, pause="group")
        case "snooze without delay":
            raise Closed
        case "die":
            os.kill(os.getpid(), signal.SIGKILL)
        case "hang":
            time.sleep(600)
        case "exit":
            os._exit(3)
        case "not done":
            return FUNCTIONS[value](None)
    return None


@app.task(queue="shared", processes=True)
def app_task() -> tuple[int, str]:
    return os.getpid(), app.store.url


@app.task(queue="shared", processes=True)
def other_app_task() -> tuple[int, str]:
    return os.getpid(), app.store.url


@app.task(queue="slow", processes=True, timeout=3, backoff=600)
def sleep(mark: str) -> None:
    program = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
    Path(mark).write_text(f"{os.getpid()} {program.pid}")
    program.wait()


@app.task(queue="threads")
def in_thread() -> None:
    pass


if multiprocessing.current_process().name != "MainProcess" and "ROTA_TEST_BROKEN" in os.environ:
    raise ImportError("not here")
