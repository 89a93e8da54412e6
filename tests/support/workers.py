"""Workers that run in a thread or a subprocess of the test."""

from __future__ import annotations

import inspect
import os
import re
import subprocess
import sys
import tempfile
import threading
import weakref
from collections.abc import Callable, Iterable
from functools import partial
from operator import eq
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.tasks.definitions import JobHandler
from rota.testing import ManualClock
from support.drain import drain
from support.wait import WAIT_TIMEOUT, until

SLEEP_APP = Path(__file__).parents[1] / "worker" / "sleep_app.py"
MEMORY = pytest.mark.parametrize("engine", ["memory"], indirect=True)
SQLITE = pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
# For behaviour that hardly depends on the engine.
ANY_ENGINE = pytest.mark.parametrize(
    "engine",
    ["memory", *(pytest.param(name, marks=pytest.mark.long) for name in ("sqlite", "postgresql"))],
    indirect=True,
)


class HandlerApp(rota.App):
    """An app with shortcuts for queue handlers and run options. Draining does not raise by default."""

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
        """Register a handler. It receives the job if its parameter is named `job`, and the payload otherwise."""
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

    def drain_one(self) -> bool:  # type: ignore[override]
        return super().drain_one(raises=False)

    def drain(self, *, advance: ManualClock | None = None, raises: bool = False) -> int:  # type: ignore[override]
        return super().drain(raises=raises) if advance is None else drain(self, advance)


_worker_threads: weakref.WeakSet[WorkerThread] = weakref.WeakSet()


class WorkerThread:
    """Calls `app.run` in a thread, and waits until the worker has started."""

    def __init__(self, app: rota.App, **options: Any) -> None:
        self.app = app
        self.error: BaseException | None = None
        # An app with a URL may have to wait indefinitely for its store.
        not_started = ("idle",) if app._registry.binding.opened is None else ("idle", "opening")
        self._thread = threading.Thread(target=self._run, args=(options,), daemon=True)
        self._thread.start()
        _worker_threads.add(self)
        until(lambda: app.health().state not in not_started or not self.is_alive())

    def _run(self, options: dict[str, Any]) -> None:
        try:
            self.app.run(**options)
        except BaseException as error:
            self.error = error

    def wait_for_log(self) -> None:
        """Let the worker's log thread catch up, unless the test is blocking it."""
        worker, has_caught_up = self.app._runner._worker, threading.Event()
        if worker is not None and worker._announcer.log.backlog:
            worker._announcer.log.submit(has_caught_up.set, weight=0)
            has_caught_up.wait(2)

    def is_alive(self) -> bool:
        return self._thread.is_alive()

    def join(self) -> None:
        self._thread.join(WAIT_TIMEOUT)
        assert not self._thread.is_alive(), "the worker did not exit"

    def stop(self, *, now: bool = False) -> None:
        """Stop the worker and re-raise its error, if any."""
        self.app.stop(now=now)
        self.join()
        error, self.error = self.error, None
        if error is not None:
            raise error


class WorkerProcess:
    """Runs `sleep_app.py` in a subprocess."""

    def __init__(self, url: str, log: Path, mode: str, seconds: float, grace: float | None, visibility: float) -> None:
        self._log = log
        self.stderr = b""
        # An unread pipe would fill up and block the worker.
        self._stderr = tempfile.TemporaryFile()  # noqa: SIM115
        arguments = map(str, (url, log, mode, seconds, grace, visibility))
        self.process = subprocess.Popen([sys.executable, str(SLEEP_APP), *arguments], stderr=self._stderr)
        self.send = self.process.send_signal

    def events(self, kind: str) -> list[str]:
        """Return the payloads for which the task logged `kind`, such as "start" or "end"."""
        text = self._log.read_text() if self._log.exists() else ""
        return [line.partition(" ")[2] for line in text.splitlines() if line.split()[0] == kind]

    def has_logged(self, event: str) -> bool:
        """Return whether the running worker has logged an event."""
        descriptor = self._stderr.fileno()
        # The worker shares the file's position, so reading must not move it.
        return event.encode() in os.pread(descriptor, os.fstat(descriptor).st_size, 0)

    def wait(self) -> int:
        """Return the exit status."""
        self.process.wait(WAIT_TIMEOUT)
        with self._stderr:
            self._stderr.seek(0)
            self.stderr = self._stderr.read()
        return self.process.returncode

    def kill(self) -> None:
        if not self._stderr.closed:
            self.process.kill()
            self.wait()


def sleep_jobs(numbers: Iterable[int], groups: int | None = None) -> list[rota.JobSpec]:
    """Return jobs for the task in `sleep_app.py`."""
    return [
        rota.JobSpec({"payload": number}, name="work", group=f"g{number % groups}" if groups else None)
        for number in numbers
    ]


def run_script(folder: Path, source: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    """Run Python source as a main module in `folder`."""
    (folder / "script.py").write_text(source)
    command = [sys.executable, "script.py", *map(str, arguments)]
    return subprocess.run(command, cwd=folder, check=False, timeout=WAIT_TIMEOUT, capture_output=True, text=True)


def counts(app: rota.App) -> dict[str, int]:
    """Return a running worker's non-zero totals."""
    queues = app.health().queues
    names = ("acked", "retried", "failed", "released", "lost", "timed_out")
    totals = {name: sum(getattr(queue, name) for queue in queues) for name in names}
    return {name: total for name, total in totals.items() if total}


def logged(caplog: pytest.LogCaptureFixture, event: str) -> list[Any]:
    """Return the log records of one worker event, once the workers in threads have written what they have queued."""
    for thread in list(_worker_threads):
        thread.wait_for_log()
    return [record for record in caplog.records if getattr(record, "event", None) == event]


def is_empty(*queues: rota.Queue) -> bool:
    """Return whether no job is pending or processing."""
    return not any(stats.pending or stats.processing for stats in (queue.stats() for queue in queues))


def record(queue: rota.Queue, job_id: int) -> rota.records.JobRecord:
    """Return a job that must exist."""
    job = queue.get_job(job_id)
    assert job is not None
    return job


def worker_threads() -> set[threading.Thread]:
    """Return the live worker threads, excluding those of the engines."""
    pattern = re.compile("rota-(?!sqlite|postgres|valkey|listener)")
    return {thread for thread in threading.enumerate() if pattern.match(thread.name)}


def as_style(style: str, function: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Wrap a function of the payload as a sync or async handler."""
    if style == "sync":
        return lambda payload: function(payload)

    async def handle(payload: Any) -> Any:
        return function(payload)

    return handle
