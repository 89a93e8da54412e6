"""Tasks that run in child processes, which import this module."""

from __future__ import annotations

import multiprocessing
import os
import subprocess
import time
from collections.abc import AsyncIterator
from multiprocessing.connection import Connection

import rota
from support.wait import FOREVER

app = rota.App("memory://")


@app.resource
async def pool() -> AsyncIterator[str]:
    yield f"pool of {os.getpid()}"


sessions: list[str] = []
"""What the module `sessions` has opened."""


@app.task(processes=True)
def describe(effect: str) -> list[str | int]:
    rota.current_job().progress(0.5)
    describe_later.enqueue(effect)
    return [os.getpid(), pool(), sessions.pop()]


@app.task(queue="later", processes=True)
def describe_later(effect: str) -> None: ...


@app.task(processes=True)
def fork() -> int:
    child = os.fork()
    return os.getpid() if child == 0 else os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def _wait(started: Connection) -> None:
    started.send("started")
    time.sleep(FOREVER)


@app.task(processes=True)
def start_and_terminate() -> list[int | None]:
    program = subprocess.Popen(["sleep", str(FOREVER)])
    program.terminate()
    here, there = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(target=_wait, args=(there,))
    process.start()
    here.recv()
    process.terminate()
    process.join()
    return [program.wait(), process.exitcode]


@app.task(processes=True, fail_on=ValueError)
def refuse() -> None:
    raise ValueError("no")
