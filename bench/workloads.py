"""Workloads that compare libraries, each with a real producer process and a real worker process."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import quantiles

from bench.libraries import Library
from bench.processes import count_connections, memory_mb, spawn, wait_until
from bench.servers import Server
from bench.timestamps import create_timestamps

WARMUP_JOBS = 20
SINGLE_JOBS = 500
TRICKLE_JOBS = 120


class Deployment:
    """A producer and a worker that share an empty database."""

    def __init__(
        self, producer: subprocess.Popen, start_worker: Callable[[], subprocess.Popen], started_at: memoryview
    ) -> None:
        self.started_at = started_at
        self.worker: subprocess.Popen | None = None
        self.enqueued = 0
        self._producer = producer
        self._start_worker = start_worker

    def enqueue(self, mode: str, count: int) -> list[float]:
        """Enqueue more jobs and return the time at which each call started."""
        print(mode, self.enqueued, self.enqueued + count, file=self._producer.stdin, flush=True)
        self.enqueued += count
        return json.loads(self._producer.stdout.readline())

    def drain(self) -> float:
        """Start the worker and return its throughput in jobs per second, excluding start-up."""
        self.worker = self._start_worker()
        self.wait_for_jobs()
        return rate(self.started_at[: self.enqueued].tolist())

    def wait_for_jobs(self) -> None:
        def all_started() -> bool:
            if self.worker.poll() is not None:
                raise RuntimeError(f"the worker exited with status {self.worker.returncode}")
            return all(reversed(self.started_at[: self.enqueued]))

        wait_until(all_started)


@contextmanager
def deploy(
    library: Library, server: Server, *, concurrency: int, job_seconds: float = 0, payload_bytes: int = 100
) -> Iterator[Deployment]:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        log = stack.enter_context(open(directory / "log", "w"))
        started_at = create_timestamps(directory / "timestamps", 100_000)
        app = f"bench.apps.{library.app}"
        env = {
            **os.environ,
            **library.env,
            "BENCH_URL": server.reset(),
            "BENCH_TIMESTAMPS": str(directory / "timestamps"),
            "BENCH_CONCURRENCY": str(concurrency),
            "BENCH_JOB_SECONDS": str(job_seconds),
        }

        def start(command: str, **streams) -> subprocess.Popen:
            return stack.enter_context(spawn([sys.executable, "-m", *command.split()], env=env, stderr=log, **streams))

        producer = start(f"bench.producer {app} {payload_bytes}", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        worker = library.worker.format(app=app, concurrency=concurrency)
        try:
            yield Deployment(producer, lambda: start(worker, stdout=log), started_at)
        except Exception as error:
            error.add_note(f"Log of {library.name} on {library.database}:\n{(directory / 'log').read_text()[-3000:]}")
            raise


def rate(times: list[float]) -> float:
    return (len(times) - 1) / (max(times) - min(times))


def noop_jobs(library: Library, server: Server) -> dict[str, float]:
    """Enqueue jobs one by one, drain a backlog, then measure the same worker at light load."""
    with deploy(library, server, concurrency=library.concurrency) as deployment:
        deployment.enqueue("single", WARMUP_JOBS)
        enqueue_rate = rate(deployment.enqueue("single", SINGLE_JOBS))
        deployment.enqueue("bulk", library.backlog - deployment.enqueued)
        drain_rate = deployment.drain()

        deployment.enqueue("trickle", WARMUP_JOBS)
        first = deployment.enqueued
        sent_at = deployment.enqueue("trickle", TRICKLE_JOBS)
        deployment.wait_for_jobs()
        latencies = [(deployment.started_at[index] - sent) * 1000 for index, sent in enumerate(sent_at, first)]
        percentiles = quantiles(latencies, n=100)
        return {
            "enqueue": enqueue_rate,
            "noop": drain_rate,
            "p50": percentiles[49],
            "p95": percentiles[94],
            "memory": memory_mb(deployment.worker.pid),
            "connections": count_connections(deployment.worker.pid, server.port),
        }


def io_jobs(library: Library, server: Server) -> dict[str, float]:
    """Drain jobs that sleep for 10 ms, ten at a time, so that 1,000 jobs per second is the ceiling."""
    with deploy(library, server, concurrency=10, job_seconds=0.01) as deployment:
        deployment.enqueue("bulk", 1500)
        return {"io": deployment.drain()}


def large_jobs(library: Library, server: Server) -> dict[str, float]:
    """Drain no-op jobs with 100 KB payloads. There are more of them than any worker prefetches."""
    with deploy(library, server, concurrency=library.concurrency, payload_bytes=100_000) as deployment:
        deployment.enqueue("bulk", 2000)
        return {"large": deployment.drain(), "large_memory": memory_mb(deployment.worker.pid)}


WORKLOADS = {"noop": noop_jobs, "io": io_jobs, "large": large_jobs}
