"""The fixtures of the conformance suite."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

import rota
from rota.engines.protocol import Engine
from rota.model.rows import NewMetric, WorkerReport
from rota.testing.clock import ManualClock
from support.blocking import Stores

__all__ = [
    "clock",
    "engine",
    "in_thread",
    "large_queue",
    "open_store",
    "queue",
    "report",
    "store",
    "sync_store",
    "tick",
    "transport",
]

# Seconds before a call is considered hung.
TIMEOUT = 60


@pytest.fixture
def clock() -> ManualClock:
    """A manual clock that starts at 1000."""
    return ManualClock(1000)


@pytest.fixture(params=["sync", "async"])
def open_store(request: pytest.FixtureRequest, rota_url: str, clock: ManualClock) -> Iterator[Callable[..., Any]]:
    """A factory that opens this test's store.

    Async stores are wrapped in a blocking facade, so each test covers both APIs.
    """
    stores = Stores(request.param)
    yield partial(stores.open, rota_url, clock=clock)
    stores.close()


@pytest.fixture
def store(open_store: Callable[..., Any]) -> Any:
    """An empty store with `clock`."""
    return open_store()


@pytest.fixture
def engine(store: Any) -> Engine:
    """The store's engine, for the operations that only workers use."""
    return store.session.engine


@pytest.fixture
def queue(store: Any) -> Any:
    """A queue with the default options."""
    return store.queue("mail")


@pytest.fixture
def sync_store(rota_url: str, clock: ManualClock) -> Iterator[rota.Store]:
    """A sync-only store, for tests that are too slow to run through both APIs."""
    with rota.open(rota_url, clock=clock) as store:
        yield store


@pytest.fixture
def large_queue(sync_store: rota.Store) -> rota.Queue:
    """A sync-only queue, for slow tests with thousands of jobs."""
    return sync_store.queue("mail")


@pytest.fixture
def transport(store: Any) -> Any:
    """A transport with the default options."""
    return store.transport("events")


@pytest.fixture
def tick(rota_url: str, clock: ManualClock) -> Iterator[Callable[[], int]]:
    """A function that fires all due schedules."""
    with rota.open(rota_url, clock=clock) as store:
        yield rota.App(store).drain


@pytest.fixture
def report(rota_url: str, clock: ManualClock) -> Iterator[Callable[..., None]]:
    """A function that sends a worker report for the queue "mail"."""
    with rota.open(rota_url, clock=clock) as store:

        def report(*metrics: NewMetric, worker: str = "worker", stopped: bool = False, **about: Any) -> None:
            defaults = {"host": "h", "version": "1", "process": 7, "queues": ["mail"], "concurrency": 5, "busy": 0}
            text = None if stopped else json.dumps(defaults | {"running": []} | about)
            store.session.engine.monitoring.report(WorkerReport(worker, text, ["mail"], metrics))

        yield report


@pytest.fixture
def in_thread() -> Iterator[Callable[..., Future[Any]]]:
    """Runs a call in another thread and returns its future."""
    with ThreadPoolExecutor() as threads:
        yield threads.submit


def claimed(queue: Any, n: int = 1000) -> list[Any]:
    """Claim up to `n` jobs and return their payloads."""
    return [job.payload for job in queue.claim_batch("worker", n)]


def drain(queue: Any) -> list[Any]:
    """Claim and ack jobs one at a time, and return their payloads in order."""
    payloads = []
    while (job := queue.claim_one("worker")) is not None:
        payloads.append(job.payload)
        assert job.ack()
    return payloads
