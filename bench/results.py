"""Measure how long after the end of a task ``result.get()`` returns in another process.

    python -m bench.results [sqlite] [postgresql]

A worker with the default settings runs one task after the other. Each takes 20 to 60 milliseconds and returns the time
at its end. The delay is the difference to the time at which the waiting process has it: the commit of the outcome, the
wake-up and the read.
"""

from __future__ import annotations

import argparse
import os
import random
import subprocess
import sys
import time
from statistics import median, quantiles

import rota
from bench.line import STORES

app = rota.App()


@app.task
def finish(seconds: float) -> float:
    time.sleep(seconds)
    return time.monotonic()


def measure(url: str, tasks: int) -> list[float]:
    """Return the delay of each task in milliseconds."""
    rota.open(url, create=True).close()
    command = [sys.executable, "-m", "rota", "run", "bench.results", "--quiet"]
    worker = subprocess.Popen(command, env=os.environ | {"ROTA_URL": url})
    try:
        app.bind(url)
        # The first results also wait for the worker to start.
        for _ in range(5):
            finish.enqueue(0).get(wait=60)
        delays = []
        for _ in range(tasks):
            finished_at = finish.enqueue(random.uniform(0.02, 0.06)).get(wait=60)
            delays.append((time.monotonic() - finished_at) * 1000)
        return delays
    finally:
        app.close()
        worker.terminate()
        worker.wait()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.results")
    parser.add_argument("engines", nargs="*", metavar="engine", help="sqlite, postgresql; default: both")
    parser.add_argument("--tasks", type=int, default=200)
    options = parser.parse_args()
    for engine in options.engines or ("sqlite", "postgresql"):
        for title, stores in STORES[engine].items():
            with stores as new_store:
                url, _ = new_store("new")
                delays = measure(url, options.tasks)
                print(f"{title}: median {median(delays):.1f} ms, 95 % within {quantiles(delays, n=20)[-1]:.1f} ms")


if __name__ == "__main__":
    main()
