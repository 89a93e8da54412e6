"""Retires a worker that has reached `max_jobs` or `max_memory`."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Literal

from rota.worker.config import WorkerOptions
from rota.worker.decisions import Decision
from rota.worker.events import Events
from rota.worker.execution import Execution
from rota.worker.handlers import UnknownTaskHandler

Limit = Literal["max_jobs", "max_memory"]


class MemoryLimit:
    """A limit on the resident memory of the current process, in bytes."""

    def __init__(self, limit: int) -> None:
        import psutil

        self._limit = limit
        self._process = psutil.Process()

    def is_exceeded(self) -> bool:
        """Measure the process and compare."""
        return self._process.memory_info().rss > self._limit


class Recycler:
    """Applies the limits to the worker's own process. The process executor applies them to each child."""

    def __init__(self, options: WorkerOptions, events: Events, retire: Callable[[Limit], None]) -> None:
        self._max_jobs = options.max_jobs
        self._started = itertools.count(1)
        self._retire = retire
        if options.max_memory is not None:
            self._memory = MemoryLimit(options.max_memory)
            events.job_returned.subscribe(self._check_memory)

    def admit(self, execution: Execution) -> bool:
        """Count a job that is about to start, and return whether it is within `max_jobs`."""
        if self._max_jobs is None or not _runs_in_worker(execution):
            return True
        number = next(self._started)
        if number == self._max_jobs:
            self._retire("max_jobs")
        return number <= self._max_jobs

    def _check_memory(self, execution: Execution, decision: Decision) -> None:
        if _runs_in_worker(execution) and self._memory.is_exceeded():
            self._retire("max_memory")


def _runs_in_worker(execution: Execution) -> bool:
    return execution.handler.executor != "process" and not isinstance(execution.handler, UnknownTaskHandler)
