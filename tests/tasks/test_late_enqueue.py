"""A program's first enqueue, after its main thread has ended."""

from __future__ import annotations

from pathlib import Path

import pytest

import rota
from support.workers import run_script

PROGRAM = """
import asyncio, atexit, sys, threading
import rota

url, how, when = sys.argv[1:]

def send():
    if when == "thread":
        threading.main_thread().join()
    app = rota.App(url)
    report = app.task(lambda: None, name="report")

    @app.on_enqueue
    async def tag(spec): ...

    asyncio.run(report.aenqueue()) if how == "async" else report.enqueue()

atexit.register(send) if when == "atexit" else threading.Thread(target=send).start()
"""


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"], indirect=True)
@pytest.mark.parametrize("how", ["sync", "async"])
@pytest.mark.parametrize("when", ["atexit", "thread"])
def test_job_is_stored(url: str, tmp_path: Path, how: str, when: str) -> None:
    with rota.open(url) as store:
        done = run_script(tmp_path, PROGRAM, url, how, when)
        assert (store.queue().stats().pending, done.stderr) == (1, "")
