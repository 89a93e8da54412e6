"""The fixtures of the conformance suite."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

import rota
from rota.core.models import NewMetric, WorkerReport
from rota.testing.clock import ManualClock
from support.blocking import Stores

__all__ = ["clock", "in_thread", "large_queue", "open_store", "queue", "report", "store", "transport", "work"]

# Nothing in the suite takes so many seconds, unless a call hangs.
PATIENCE = 60


@pytest.fixture
def clock() -> ManualClock:
    """A clock that stands at 1000 until the test moves it."""
    return ManualClock(1000)


@pytest.fixture(params=["sync", "async"])
def open_store(request: pytest.FixtureRequest, rota_url: str, clock: ManualClock) -> Iterator[Callable[..., Any]]:
    """Opens the store of this test, again and with other options if called again.

    The same test runs on sync and async stores: the async ones look as if they were sync.
    """
    stores = Stores(request.param)
    yield partial(stores.open, rota_url, clock=clock)
    stores.close()


@pytest.fixture
def store(open_store: Callable[..., Any]) -> Any:
    """An empty store with ``clock``."""
    return open_store()


@pytest.fixture
def queue(store: Any) -> Any:
    """A queue with the default options."""
    return store.queue("mail")


@pytest.fixture
def large_queue(rota_url: str, clock: ManualClock) -> Iterator[rota.Queue]:
    """A queue for thousands of jobs: only a sync one, because they take long, and async ones do the same with them."""
    with rota.open(rota_url, clock=clock) as store:
        yield store.queue("mail")


@pytest.fixture
def transport(store: Any) -> Any:
    """A transport with the default options."""
    return store.transport("events")


@pytest.fixture
def work(rota_url: str, clock: ManualClock) -> Iterator[Callable[[], int]]:
    """Does once what a worker without tasks does all the time: it enqueues the jobs of schedules."""
    with rota.open(rota_url, clock=clock) as store:
        yield rota.App(store).drain


@pytest.fixture
def report(rota_url: str, clock: ManualClock) -> Iterator[Callable[..., None]]:
    """Stores what a worker reports: ``tallies`` of its queue "mail", and its sign of life, unless it has ended."""
    with rota.open(rota_url, clock=clock) as store:

        def report(*tallies: NewMetric, worker: str = "worker", ended: bool = False, **about: Any) -> None:
            known = {"host": "h", "version": "1", "process": 7, "queues": ["mail"], "concurrency": 5, "busy": 0}
            text = None if ended else json.dumps(known | {"running": []} | about)
            store._core.engine.monitoring.report(WorkerReport(worker, text, ["mail"], tallies))

        yield report


@pytest.fixture
def in_thread() -> Iterator[Callable[..., Future[Any]]]:
    """Runs a call in another thread and returns its future."""
    with ThreadPoolExecutor() as threads:
        yield threads.submit


def claimed(queue: Any, n: int = 1000) -> list[Any]:
    """Claim up to ``n`` jobs and return their payloads."""
    return [job.payload for job in queue.claim_batch("worker", n)]


def worked_off(queue: Any) -> list[Any]:
    """Claim and ack one job after the other until none is left, and return their payloads in this order."""
    payloads = []
    while (job := queue.claim_one("worker")) is not None:
        payloads.append(job.payload)
        assert job.ack()
    return payloads
