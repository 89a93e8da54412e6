"""Stores in memory, sync and async. The conformance suite has the tests for all engines."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from rota.testing import ManualClock
from support.blocking import Stores


@pytest.fixture(params=["sync", "async"])
def open_store(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    """Opens stores that are used as if they were sync."""
    stores = Stores(request.param)
    yield stores.open
    stores.close()


@pytest.fixture
def clock() -> ManualClock:
    """The clock of ``store``."""
    return ManualClock(1000)


@pytest.fixture
def store(open_store: Callable[..., Any], clock: ManualClock) -> Any:
    """An empty store."""
    return open_store(url="memory://", clock=clock)


@pytest.fixture
def queue(store: Any) -> Any:
    """An empty queue."""
    return store.queue("mail")
