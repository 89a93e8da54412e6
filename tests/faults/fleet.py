"""The worker processes of a fault run."""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from faults.history import PIPE_VARIABLE
from support.machine import die_with_parent
from support.wait import WAIT_TIMEOUT


class Fleet:
    """Runs `rota worker` processes. Only `replace` restarts one, so that all other recovery is Rota's own."""

    size = 3

    def __init__(self, url: str, pipe: Path, log: Path, environment: dict[str, str]) -> None:
        self.release = 0
        self._environment = (
            os.environ | environment | {"ROTA_URL": url, PIPE_VARIABLE: str(pipe), "PYTHONDONTWRITEBYTECODE": ""}
        )
        # Workers log through a pipe, which keeps working while their disk is full.
        with log.open("wb") as file:
            self._log = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=file)
        self._retired: list[psutil.Popen] = []
        self._numbers = itertools.count()
        self.workers = [self._start() for _ in range(self.size)]

    def _start(self) -> psutil.Popen:
        return self._run("rota", "worker", "faults.workload")

    def _run(self, *command: str) -> psutil.Popen:
        return psutil.Popen(
            [sys.executable, "-m", *command],
            cwd=Path(__file__).parents[1],
            env=self._environment | {"FAULTS_RELEASE": str(self.release)},
            stdout=self._log.stdin,
            stderr=self._log.stdin,
            preexec_fn=die_with_parent,
        )

    def grow(self) -> None:
        """Start another worker."""
        self.workers.append(self._start())

    def shrink(self) -> None:
        """Ask the oldest worker to stop."""
        self._retired.append(self.workers.pop(0))
        self._retired[-1].terminate()

    def exited(self) -> list[psutil.Popen]:
        return [worker for worker in self.workers if worker.poll() is not None]

    def replace(self, worker: psutil.Popen) -> int:
        """Wait for a worker to exit, start another, and return the exit code."""
        code = worker.wait(WAIT_TIMEOUT)
        self.workers[self.workers.index(worker)] = self._start()
        return int(code)

    def stop(self) -> list[int]:
        """Stop the workers gracefully, which lets them run their remaining hooks. Return the codes of any that fail."""
        for worker in self.workers:
            worker.terminate()
        return [code for worker in self.workers + self._retired if (code := worker.wait(WAIT_TIMEOUT))]

    def close(self) -> None:
        for worker in self.workers + self._retired:
            kill(worker)
            worker.wait()
        self._log.communicate(timeout=WAIT_TIMEOUT)


class CeleryFleet(Fleet):
    """Runs `celery worker` processes, which alternate between two pools, and one process that sends their tasks."""

    size = 2

    def _start(self) -> psutil.Popen:
        number = next(self._numbers)
        pool = "--pool=threads" if number % 2 else "--pool=prefork"
        return self._run("celery", "-A", "faults.celery_workload", "worker", pool, "-c2", f"-n{number}@faults")

    @contextmanager
    def sending(self) -> Iterator[psutil.Popen]:
        with self._run("faults.celery_workload") as sender:
            try:
                yield sender
            finally:
                sender.kill()


def kill(worker: psutil.Popen) -> None:
    """Kill a worker and its children."""
    with suppress(psutil.NoSuchProcess):
        for process in [worker, *worker.children()]:
            with suppress(psutil.NoSuchProcess):
                process.kill()
