"""A worker that runs in a thread of the test."""

from __future__ import annotations

import inspect
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterable
from functools import partial
from operator import eq
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.tasks.registry import JobHandler
from rota.testing import ManualClock
from support.drain import drain
from support.wait import PATIENCE
from support.wait import until as until

_PROGRAM = Path(__file__).with_name("program.py")
# For what a worker does in the same way on each engine.
ANY_ENGINE = pytest.mark.parametrize(
    "engine",
    ["memory", *(pytest.param(name, marks=pytest.mark.long) for name in ("sqlite", "postgresql"))],
    indirect=True,
)
_COUNTS = ("acked", "retried", "failed", "released", "lost", "timed_out")


class Worker(rota.App):
    """An app whose handlers take the payload, or the job in a parameter named ``job``."""

    def __init__(self, store: str | rota.Store | None = None, **run_options: Any) -> None:
        super().__init__(store)
        self._run_options = run_options

    def handles(
        self,
        queue: str,
        *,
        name: str | None = None,
        timeout: float | None = None,
        codec: Any = None,
        cancel_on_lost: bool = True,
        **queue_options: Any,
    ) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
        """Decorate the handler of a queue, or of its jobs with a name."""
        self.queue(queue, **queue_options)

        def register(function: Callable[..., Any]) -> Callable[..., Any]:
            accepts = None if name is None else partial(eq, name)
            takes_payload = "job" not in inspect.signature(function).parameters
            handler = JobHandler(function, takes_payload, timeout, codec, cancel_on_lost, accepts)
            self._registry.add_handler(queue, handler)
            return function

        return register

    def run(self, **options: Any) -> None:
        super().run(**options | self._run_options)

    async def arun(self, **options: Any) -> None:
        await super().arun(**options | self._run_options)

    def step(self) -> bool:  # type: ignore[override]
        return super().step(raises=False)

    def drain(self, *, advance: ManualClock | None = None, raises: bool = False) -> int:  # type: ignore[override]
        return super().drain(raises=raises) if advance is None else drain(self, advance)


class Running:
    """One run of a worker."""

    def __init__(self, worker: Worker, **options: Any) -> None:
        self.worker = worker
        self.error: BaseException | None = None
        # A worker with a URL may have to wait for its store.
        not_started = ("idle",) if worker._registry.binding.opened is None else ("idle", "opening")
        self._thread = threading.Thread(target=self._run, args=(options,), daemon=True)
        self._thread.start()
        until(lambda: worker.health().state not in not_started or not self.is_alive())

    def _run(self, options: dict[str, Any]) -> None:
        try:
            self.worker.run(**options)
        except BaseException as error:
            self.error = error

    def is_alive(self) -> bool:
        return self._thread.is_alive()

    def join(self) -> None:
        """Wait for its end."""
        self._thread.join(PATIENCE)
        assert not self._thread.is_alive(), "the worker did not end"

    def stop(self, *, now: bool = False) -> None:
        """Stop the worker and raise what ``run`` has raised."""
        self.worker.stop(now=now)
        self.join()
        error, self.error = self.error, None
        if error is not None:
            raise error


class Program:
    """``program.py`` in a process of its own, and what its handlers have noted."""

    def __init__(self, url: str, log: Path, how: str, seconds: float, grace: float | None, visibility: float) -> None:
        self._log = log
        self.stderr = b""
        # Nobody reads a pipe while the program runs, and a full one would block it.
        self._stderr = tempfile.TemporaryFile()  # noqa: SIM115
        arguments = map(str, (url, log, how, seconds, grace, visibility))
        self.process = subprocess.Popen([sys.executable, str(_PROGRAM), *arguments], stderr=self._stderr)
        self.send = self.process.send_signal

    def notes(self, word: str) -> list[str]:
        """Return the payloads that were noted with this word."""
        text = self._log.read_text() if self._log.exists() else ""
        return [line.partition(" ")[2] for line in text.splitlines() if line.split()[0] == word]

    def wait(self) -> int:
        """Return the exit status."""
        self.process.wait(PATIENCE)
        with self._stderr:
            self._stderr.seek(0)
            self.stderr = self._stderr.read()
        return self.process.returncode

    def kill(self) -> None:
        """Kill it as the system does when memory is short."""
        if self.process.poll() is None:
            self.process.kill()
            self.wait()


def calls(numbers: Iterable[int], groups: int | None = None) -> list[rota.JobSpec]:
    """Return calls of the task in ``program.py``."""
    return [
        rota.JobSpec({"payload": number}, name="work", group=f"g{number % groups}" if groups else None)
        for number in numbers
    ]


def counts(worker: Worker) -> dict[str, int]:
    """Return what became of the worker's jobs, without zeros."""
    queues = worker.health().queues
    totals = {name: sum(getattr(queue, name) for queue in queues) for name in _COUNTS}
    return {name: total for name, total in totals.items() if total}


def is_empty(*queues: rota.Queue) -> bool:
    """Return whether all jobs have ended."""
    return not any(stats.pending or stats.processing for stats in (queue.stats() for queue in queues))


def record(queue: rota.Queue, id: int) -> rota.JobRecord:
    """Return a job that must exist."""
    job = queue.get_job(id)
    assert job is not None
    return job


def worker_threads() -> list[str]:
    """Return the names of the threads that workers have started and that have not ended.

    Threads that listen for wake-ups belong to the store.
    """
    names = [thread.name for thread in threading.enumerate() if thread.name.startswith("rota-")]
    return sorted(name for name in names if not name.startswith(("rota-sqlite-", "rota-postgres-", "rota-valkey-")))


def as_style(style: str, function: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return the function of a payload as a sync or an async handler."""
    if style == "sync":
        return lambda payload: function(payload)

    async def handle(payload: Any) -> Any:
        return function(payload)

    return handle
