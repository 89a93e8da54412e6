"""One library's producer and worker processes."""

import json
import os
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil

from bench import timing
from bench.libraries import Library
from bench.processes import cpu_seconds, process_tree, spawn, wait_until
from bench.producer import SMALL_BYTES
from bench.timestamps import clear_timestamps, create_timestamps


class Deployment:
    """A producer, and optionally a worker, that share a database."""

    def __init__(self, stack: ExitStack, library: Library, url: str, concurrency: int, job_seconds: float) -> None:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.log = directory / "log"
        self.started_at = create_timestamps(directory / "timestamps", 100_000)
        self.enqueued = 0
        self._stack = stack
        self._url = url
        self._log_file = stack.enter_context(self.log.open("w"))
        self._env = {
            **os.environ,
            **library.env,
            "BENCH_URL": url,
            "BENCH_TIMESTAMPS": str(directory / "timestamps"),
            "BENCH_CONCURRENCY": str(concurrency),
            "BENCH_JOB_SECONDS": str(job_seconds),
        }
        app = f"bench.apps.{library.app}"
        self._worker_command = library.worker.format(app=app, concurrency=concurrency)
        self._producer = self._start(f"bench.producer {app}", stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def call(self, method: str, *arguments: object) -> Any:
        """Call a method of the `Producer`."""
        print(json.dumps([method, *arguments]), file=self._producer.stdin, flush=True)
        return json.loads(self._producer.stdout.readline())

    def enqueue(self, method: str, count: int, *arguments: object) -> Any:
        """Enqueue the next jobs."""
        self.enqueued += count
        return self.call(method, self.enqueued - count, self.enqueued, *arguments)

    def start_worker(self, warmup_jobs: int) -> None:
        """Start the worker, and wait until it has run some jobs."""
        self.enqueue("bulk", warmup_jobs)
        self.worker = self._start(self._worker_command, stdout=self._log_file)
        self.wait_for_jobs()

    def start_fleet(self, workers: int, slots: int) -> None:
        """Start several workers, and wait until all of them are warm and idle."""
        self.start_worker(1)
        others = [self._start(self._worker_command, stdout=self._log_file) for _ in range(workers - 1)]
        for worker in others:
            self.wait_for_idle_worker(worker)
        self.enqueue("bulk", 2 * workers * slots)
        self.wait_for_jobs()

    def drain(self, count: int, payload_bytes: int = SMALL_BYTES) -> float:
        """Drain as many backlogs of this size as a measurement takes, and return the jobs per second."""
        return timing.repeat(lambda: (count, self.drain_once(count, payload_bytes)))

    def drain_once(self, count: int, payload_bytes: int = SMALL_BYTES) -> float:
        """Build up a backlog while the worker is suspended, and return the seconds from resuming to its last start."""
        self.wait_for_idle_worker()
        with self.worker_suspended():
            clear_timestamps(self.started_at)
            self.enqueued = 0
            self.enqueue("bulk", count, payload_bytes)
            resumed_at = time.monotonic()
        self.wait_for_jobs()
        return max(self.started_at[:count]) - resumed_at

    def wait_for_jobs(self) -> None:
        def all_started() -> bool:
            if self.worker.poll() is not None:
                raise RuntimeError(f"the worker exited with status {self.worker.returncode}")
            return all(reversed(self.started_at[: self.enqueued]))

        wait_until(all_started, timeout=60)

    def wait_for_idle_worker(self, worker: subprocess.Popen | None = None) -> None:
        """Wait for the last acks, and for child processes that are still starting."""
        pid = (worker or self.worker).pid

        def is_idle() -> bool:
            before = cpu_seconds(pid)
            time.sleep(0.15)
            return cpu_seconds(pid) - before < 0.04

        wait_until(is_idle, timeout=60)

    @contextmanager
    def worker_suspended(self) -> Iterator[None]:
        processes = process_tree(self.worker.pid)
        with ExitStack() as locks:
            # A worker that was suspended with SQLite's write lock would block the producer.
            if self._url.startswith("sqlite"):
                for path in Path(self._url.removeprefix("sqlite:///")).parent.glob("*.db"):
                    locks.enter_context(closing(sqlite3.connect(path, timeout=30))).execute("BEGIN IMMEDIATE")
            for process in processes:
                with suppress(psutil.NoSuchProcess):
                    process.suspend()
            wait_until(lambda: processes[0].status() == psutil.STATUS_STOPPED)
        yield
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.resume()

    def _start(self, command: str, **streams: Any) -> subprocess.Popen:
        arguments = [sys.executable, "-m", *command.split()]
        return self._stack.enter_context(spawn(arguments, env=self._env, stderr=self._log_file, **streams))


@contextmanager
def deploy(library: Library, url: str, *, concurrency: int = 1, job_seconds: float = 0) -> Iterator[Deployment]:
    with ExitStack() as stack:
        deployment = Deployment(stack, library, url, concurrency, job_seconds)
        try:
            yield deployment
        except Exception as error:
            error.add_note(f"Log of {library.name} on {library.database}:\n{deployment.log.read_text()[-3000:]}")
            raise
