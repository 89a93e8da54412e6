"""A worker script for tests that send signals. Its task sleeps in the executor named by `mode`."""

from __future__ import annotations

import asyncio
import logging
import sys
import time
from typing import Any

import rota

url, log, mode, seconds, grace, visibility = sys.argv[1:]
app = rota.App(url)
app.queue("q", concurrency=4 if mode == "process" else 20, visibility=float(visibility))


def track(what: str) -> None:
    with open(log, "a") as file:
        file.write(f"{what}\n")


def work(payload: Any) -> float:
    """Return the start time."""
    start = time.time()
    track(f"start {payload}")
    time.sleep(float(seconds))
    track(f"end {payload}")
    return start


async def work_async(payload: Any) -> float:
    start = time.time()
    track(f"start {payload}")
    await asyncio.sleep(float(seconds))
    track(f"end {payload}")
    return start


async def work_blocking(payload: Any) -> float:
    return work(payload)


async def work_to_thread(payload: Any) -> float:
    return await asyncio.to_thread(work, payload)


functions = {
    "async": work_async,
    "thread": work,
    "process": work,
    "blocking": work_blocking,
    "to_thread": work_to_thread,
}
function = functions[mode]
task = app.task(name="work", queue="q", processes=mode == "process")(function)
if mode == "process":
    # Child processes import the task by its function's name.
    work = task  # type: ignore[assignment]

if __name__ == "__main__":
    import rota.worker.worker

    logging.basicConfig(level=logging.INFO, stream=sys.stderr)
    if mode != "blocking":
        # On a busy machine, the child processes may need longer to exit than the worker would wait.
        rota.worker.worker.CLEANUP_TIMEOUT = 60
        rota.worker.worker.SHUTDOWN_TIMEOUT = 70
    app.run(grace=None if grace == "None" else float(grace))
    track("returned")
