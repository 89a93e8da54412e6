"""The cost of a durable workflow step in Rota and in DBOS.

Each library runs in a fresh process, `python -m bench.workflows LIBRARY URL SERVER_PID`, which prints its results.
"""

import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import rota
from bench import timing
from bench.processes import cpu_seconds
from bench.servers import Server
from bench.workloads import Samples

CONCURRENCY = 10
STEPS = 100


def increment(value: int) -> int:
    return value + 1


@contextmanager
def rota_workflows(url: str) -> Iterator[Callable[[], list[int]]]:
    app = rota.App(url, create=True)

    @app.task(name="count", keep_done=3600)
    def count() -> int:
        job, value = rota.current_job(), 0
        for index in range(STEPS):
            value = job.step(f"increment-{index}", increment, value)
        return value

    def run_wave() -> list[int]:
        results = [count.enqueue() for _ in range(CONCURRENCY)]
        return [result.get(wait=120) for result in results]

    worker = threading.Thread(target=app.run, kwargs={"concurrency": CONCURRENCY}, daemon=True)
    worker.start()
    yield run_wave
    app.stop()
    worker.join()


@contextmanager
def dbos_workflows(url: str) -> Iterator[Callable[[], list[int]]]:
    from dbos import DBOS

    DBOS(config={"name": "bench", "system_database_url": url, "log_level": "ERROR"})
    step = DBOS.step()(increment)

    @DBOS.workflow()
    def count() -> int:
        value = 0
        for _ in range(STEPS):
            value = step(value)
        return value

    def run_wave() -> list[int]:
        handles = [DBOS.start_workflow(count) for _ in range(CONCURRENCY)]
        return [handle.get_result() for handle in handles]

    DBOS.launch()
    yield run_wave
    DBOS.destroy()


WORKFLOW_LIBRARIES = {"Rota": rota_workflows, "DBOS": dbos_workflows}


def cost_per_step(library: str, server: Server) -> Samples:
    """Measure the CPU microseconds per step, client plus server, and the steps per second."""
    command = [sys.executable, "-m", __name__, library, server.reset(), str(server.pid)]
    yield library, json.loads(subprocess.check_output(command))


def measure(library: str, url: str, server_pid: int) -> dict[str, float]:
    with WORKFLOW_LIBRARIES[library](url) as run_wave:
        run_wave()  # Warm up connections and query plans.
        cpu_before, started = cpu_seconds(server_pid) + time.process_time(), time.monotonic()
        steps = 0
        while time.monotonic() - started < timing.SECONDS:
            assert run_wave() == [STEPS] * CONCURRENCY
            steps += CONCURRENCY * STEPS
        elapsed, cpu = time.monotonic() - started, time.process_time() + cpu_seconds(server_pid) - cpu_before
    return {"step_cpu": cpu / steps * 1e6, "step_rate": steps / elapsed}


if __name__ == "__main__":
    print(json.dumps(measure(sys.argv[1], sys.argv[2], int(sys.argv[3]))))
