"""Recycling with max_jobs and max_memory. Contract: K6."""

from __future__ import annotations

import asyncio
from collections import Counter
from pathlib import Path

import pytest

import rota
from support.wait import FOREVER, until
from support.workers import (
    MEMORY,
    SQLITE,
    HandlerApp,
    as_style,
    is_empty,
    run_script,
)

LEAKY_APP = """
import os, sys
import psutil
import rota

app, leak = rota.App(sys.argv[1]), []

@app.task(processes=sys.argv[2] == "process")
def render() -> tuple[int, int]:
    leak.append(b"x" * 5 * 2**20)
    return os.getpid(), psutil.Process().memory_info().rss // 2**20

if __name__ == "__main__":
    app.run(burst=True, concurrency=2, **eval(sys.argv[3]))
    print(app.stop_reason)
"""


@MEMORY
def test_max_jobs_is_exact_and_consumes_no_extra_attempt(store: rota.Store, style: str) -> None:
    app, seen, queue = HandlerApp(store), list[int](), store.queue("q")
    app.handles("q")(as_style(style, seen.append))
    queue.enqueue_many(range(500))
    app.run(max_jobs=123)
    assert (len(seen), app.stop_reason) == (123, "max_jobs")
    assert Counter((job.state, job.attempts) for job in queue.jobs(limit=500)) == {("pending", 0): 377}


@MEMORY
def test_recycling_waits_for_running_jobs_beyond_the_grace_period(store: rota.Store) -> None:
    app = HandlerApp(store)
    app.handles("q")(asyncio.sleep)
    store.queue("q").enqueue(0.3)
    app.run(max_jobs=1, grace=0)
    assert is_empty(store.queue("q"))


@pytest.mark.long
@SQLITE
@pytest.mark.parametrize("executor", ["thread", "process"])
def test_max_memory_bounds_a_leak(store: rota.Store, url: str, tmp_path: Path, executor: str) -> None:
    count = 100
    queue = store.queue(keep_done=FOREVER)
    queue.enqueue_many([rota.JobSpec({}, name="render")] * count)
    while (result := run_script(tmp_path, LEAKY_APP, url, executor, {"max_memory": "150MB"})).stdout != "burst\n":
        assert (executor, result.stdout) == ("thread", "max_memory\n"), result.stderr
    jobs = queue.jobs("done", limit=count)
    assert [job.attempts for job in jobs] == [1] * count
    assert max(job.result[1] for job in jobs) <= 150 + 3 * 5


@pytest.mark.long
@SQLITE
def test_max_jobs_replaces_child_processes(store: rota.Store, url: str, tmp_path: Path) -> None:
    queue = store.queue(keep_done=FOREVER)
    queue.enqueue_many([rota.JobSpec({}, name="render")] * 7)
    assert run_script(tmp_path, LEAKY_APP, url, "process", {"max_jobs": 3}).stdout == "burst\n"
    jobs_per_process = Counter(job.result[0] for job in queue.jobs("done"))
    assert (jobs_per_process.total(), max(jobs_per_process.values())) == (7, 3)


@MEMORY
def test_explicit_stop_overrides_recycling(store: rota.Store) -> None:
    """Otherwise, a loop that restarts recycled workers would ignore the stop."""
    app = HandlerApp(store)

    @app.handles("q")
    def handle(payload: int) -> None:
        until(lambda: app.health().state == "stopping")
        app.stop()

    store.queue("q").enqueue(1)
    app.run(max_jobs=1)
    assert app.stop_reason == "requested"
