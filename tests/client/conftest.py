"""Fixtures that run each test against both the sync and the async API."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest

from rota.client._async import runtime as async_runtime
from rota.client._sync import runtime as sync_runtime
from rota.testing import ManualClock
from support.blocking import Stores


@pytest.fixture(params=["sync", "async"])
def open_store(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    """Open a store. An async store is wrapped so that tests can call it without `await`."""
    stores = Stores(request.param)
    yield stores.open
    stores.close()


@pytest.fixture
def clock() -> ManualClock:
    """The store's clock."""
    return ManualClock(1000)


@pytest.fixture
def store(open_store: Callable[..., Any], clock: ManualClock) -> Any:
    """An empty store."""
    return open_store(url="memory://", clock=clock)


@pytest.fixture
def queue(store: Any) -> Any:
    """An empty queue."""
    return store.queue("mail")


@pytest.fixture
def in_thread() -> Iterator[Callable[..., Future[Any]]]:
    """Run a call in a background thread."""
    with ThreadPoolExecutor() as executor:
        yield executor.submit


@pytest.fixture
def waits(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Record the address of each call that has checked the store and gone to sleep."""
    addresses = []
    for waiter_type in (sync_runtime.Waiter, async_runtime.Waiter):

        def wait(waiter: Any, seconds: float, original: Any = waiter_type.wait) -> Any:
            addresses.append(waiter.address)
            return original(waiter, seconds)

        monkeypatch.setattr(waiter_type, "wait", wait)
    return addresses
