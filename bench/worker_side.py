"""Measure the worker of one version of Rota in one run, as ``bench.worker`` asks, and print the figures as JSON.

The program runs in the environment of the version, so it imports nothing of this project but ``rota``.
"""

from __future__ import annotations

import json
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from typing import Any

from line_side import PAYLOAD, server_seconds

import rota

GROUPS = 1_000


def open_store(version: str, url: str) -> Any:
    """Open a store. The old version prepares statements only if it is told to."""
    options: dict[str, Any] = {}
    if url.startswith("postgresql:"):
        options = {"migrate": True} if version == "new" else {"migrate": True, "prepare": True}
    return rota.open(url, **options)


def fill(version: str, url: str, store: Any, kind: str, jobs: int) -> None:
    """Enqueue the jobs that the worker will find."""
    groups = [f"group-{number % GROUPS}" for number in range(jobs)]
    if (version, kind) == ("old", "transport"):
        store.transport("q").publish_many([(group, PAYLOAD) for group in groups])
    elif kind == "transport":
        # The first write decides that the queue is a transport. In memory, only ``publish`` keeps the event as it is.
        alone = jobs if url.startswith("memory:") else 1
        for group in groups[:alone]:
            store.transport("q").publish(group, PAYLOAD)
        store.queue("q").enqueue_many([rota.JobSpec(PAYLOAD, group=group) for group in groups[alone:]])
    elif kind == "tasks":
        store.queue("q").enqueue_many([rota.JobSpec({"payload": PAYLOAD}, name="handle")] * jobs)
    else:
        store.queue("q").enqueue_many([PAYLOAD] * jobs)


def new_worker(version: str, store: Any) -> Any:
    """Return a worker without handlers. In the new version, it is an app."""
    rota_: Any = rota
    return rota_.App(store) if version == "new" else rota_.Worker(store)


def handles(version: str, worker: Any, queue: str, kind: str) -> Any:
    """Return the decorator for the function that handles the jobs of a queue."""
    if version == "old":
        return (worker.transport if kind == "transport" else worker.queue)(queue, concurrency=100)
    worker.queue(queue, concurrency=100)
    return worker.task(queue=queue) if kind == "tasks" else worker.handler(queue)


def work(version: str, url: str, kind: str, jobs: int, server: int) -> dict[str, Any]:
    """Return the time that one job takes, from the start of the worker until the last outcome is recorded."""
    with open_store(version, url) as store:
        fill(version, url, store, kind, jobs)
        worker = new_worker(version, store)
        left = jobs
        threads = dict[str, float]()
        result = PAYLOAD if kind == "results" else None

        async def handle(payload: object) -> object:
            nonlocal left
            left -= 1
            if not left:
                threads.update(thread_seconds())
                worker.stop()
            return result

        handles(version, worker, "q", kind)(handle)
        before = server_seconds(server)
        main, cpu, start = time.thread_time(), time.process_time(), time.perf_counter()
        worker.run()
        took, cpu = time.perf_counter() - start, time.process_time() - cpu
        database = server_seconds(server) - before
        threads["MainThread"] -= main
    parts = {name: seconds / jobs for name, seconds in {**threads, "server": database}.items()}
    return {"cpu": (cpu + database) / jobs, "elapsed": took / jobs, "parts": parts}


def thread_seconds() -> dict[str, float]:
    """Return the processor time of each thread."""
    seconds = Counter[str]()
    for thread in threading.enumerate():
        if thread.ident is not None:
            seconds[thread.name] += time.clock_gettime(time.pthread_getcpuclockid(thread.ident))  # type: ignore[assignment]
    return dict(seconds)


def wait_for_jobs(version: str, url: str, kind: str, jobs: int) -> dict[str, Any]:
    """Return the time from an enqueue to the start of the handler, while the worker waits for each job."""
    latencies: list[float] = []
    with open_store(version, url) as store:
        worker = new_worker(version, store)

        async def handle(job: Any) -> None:
            # The old version passes a parameter with this name the job, too.
            latencies.append(time.time() - job.payload)
            if len(latencies) == jobs:
                worker.stop()

        handles(version, worker, "idle", kind)(handle)

        if url.startswith("memory:"):
            producer = threading.Thread(target=produce, args=(store, jobs))
            producer.start()
            worker.run()
            producer.join()
        else:
            with subprocess.Popen([sys.executable, "-E", __file__, version, url, "produce", str(jobs), "0"]):
                worker.run()
    latencies.sort()
    return {"median": latencies[jobs // 2], "p99": latencies[int(jobs * 0.99)]}


def produce(store: Any, jobs: int) -> None:
    """Enqueue a job about every 30 ms."""
    for _ in range(jobs):
        time.sleep(random.uniform(0.02, 0.04))
        store.queue("idle").enqueue(time.time())


def main(version: str, url: str, kind: str, jobs: str, server: str) -> None:
    if kind == "produce":
        with open_store(version, url) as store:
            produce(store, int(jobs))
    elif kind == "idle":
        print(json.dumps(wait_for_jobs(version, url, kind, int(jobs))))
    else:
        # The versions import their modules at different times, so a first worker makes sure that all are loaded.
        work(version, "memory://", kind, 1, 0)
        print(json.dumps(work(version, url, kind, int(jobs), int(server))))


if __name__ == "__main__":
    main(*sys.argv[1:])
