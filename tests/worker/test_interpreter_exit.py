"""A worker in a daemon thread at interpreter exit."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import rota
from support.wait import WAIT_TIMEOUT

IN_A_DAEMON_THREAD = """
import asyncio, sys, threading, time
import rota

app, began = rota.App(sys.argv[1]), threading.Barrier(4)

@app.task(max_attempts=1)
def work():
    began.wait()
    time.sleep(600)

@app.task(max_attempts=1)
async def work_async():
    await asyncio.to_thread(began.wait)
    await asyncio.sleep(600)

@app.task(max_attempts=1, processes=True)
def work_in_process():
    open(sys.argv[1].removeprefix("sqlite:///") + "-began", "w").close()
    time.sleep(600)

def wait_for_process():
    import os
    while not os.path.exists(sys.argv[1].removeprefix("sqlite:///") + "-began"):
        time.sleep(0.01)
    began.wait()

if __name__ == "__main__":
    for task in (work, work_async, work_in_process):
        task.enqueue()
    threading.Thread(target=app.run, daemon=True).start()
    threading.Thread(target=wait_for_process, daemon=True).start()
    began.wait()
"""


@pytest.mark.long
def test_jobs_are_released_at_interpreter_exit(tmp_path: Path) -> None:
    program, url = tmp_path / "site_with_worker.py", f"sqlite:///{tmp_path}/rota.db"
    program.write_text(IN_A_DAEMON_THREAD)
    subprocess.run([sys.executable, str(program), url], check=True, timeout=WAIT_TIMEOUT)

    with rota.open(url) as store:
        assert [(job.state, job.attempts) for job in store.queue().jobs()] == [("pending", 0)] * 3
