"""Stores and running workers."""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from rota.worker import heartbeat, watchdog
from support.wait import FOREVER
from support.workers import WorkerProcess, WorkerThread


@pytest.fixture
def store(url: str) -> Iterator[rota.Store]:
    with rota.open(url) as store:
        yield store


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def manual_store(url: str, clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open(url, clock=clock) as store:
        yield store


@pytest.fixture
def running() -> Iterator[Callable[..., WorkerThread]]:
    """Start workers in threads, and stop them after the test."""
    workers: list[WorkerThread] = []

    def start(app: rota.App, **options: Any) -> WorkerThread:
        workers.append(WorkerThread(app, **options))
        return workers[-1]

    yield start
    for worker in workers:
        worker.stop(now=True)


@pytest.fixture
def start(url: str, tmp_path: Path) -> Iterator[Callable[..., WorkerProcess]]:
    """Start workers in subprocesses, and kill them after the test."""
    workers: list[WorkerProcess] = []

    def start(mode: str, seconds: float, grace: float | None, visibility: float = 30) -> WorkerProcess:
        workers.append(WorkerProcess(url, tmp_path / "events", mode, seconds, grace, visibility))
        return workers[-1]

    yield start
    for worker in workers:
        worker.kill()


@pytest.fixture(params=["sync", "async"])
def style(request: pytest.FixtureRequest) -> str:
    """Whether the handler is a `def` or an `async def`."""
    return str(request.param)


@pytest.fixture
def collect_garbage() -> Iterator[None]:
    """Finalize abandoned coroutines now, so that their warnings cannot fail a later test."""
    yield
    gc.collect()


@pytest.fixture
def keep_waiting_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Workers release claimed jobs that do not start promptly. On a busy machine, that would change their counters."""
    monkeypatch.setattr(watchdog, "MAX_BUFFER_WAIT", FOREVER)
    monkeypatch.setattr(watchdog, "MAX_START_WAIT", FOREVER)


@pytest.fixture
def patient_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a stopping worker wait for its handlers and threads, however busy the machine is."""
    for name in ("CLEANUP_TIMEOUT", "URGENT_CLEANUP_TIMEOUT", "SHUTDOWN_TIMEOUT"):
        monkeypatch.setattr(f"rota.worker.worker.{name}", FOREVER)


@pytest.fixture
def frequent_renewals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Renew 60-second leases every 0.3 seconds. Short leases would expire on a busy machine."""
    monkeypatch.setattr(heartbeat, "RENEWAL_FRACTION", 0.005)


@pytest.fixture
def without_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a worker on the memory engine claim only at start-up and when its own jobs prompt it."""
    monkeypatch.setattr("rota.worker.poller.POLL_INTERVAL", FOREVER)
    monkeypatch.setattr("rota.worker.poller.Poller.subscribe", lambda poller, wake: None)
    monkeypatch.setattr("rota.engines.memory.engine.MemoryEngine.poll", lambda *args, **options: {})
