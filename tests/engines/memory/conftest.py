"""Memory engines on a clock that stands still."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from rota.engines import open_engine
from rota.engines.protocol import Engine, QueueEngine
from rota.testing import ManualClock


@pytest.fixture
def clock() -> ManualClock:
    """The clock of ``engine``."""
    return ManualClock(1000)


@pytest.fixture
def engine(clock: ManualClock) -> Iterator[Engine]:
    """A private memory store."""
    opened = open_engine("memory://", {}, clock.now_microseconds)
    yield opened
    opened.close()


@pytest.fixture
def queue(engine: Engine) -> QueueEngine:
    """An empty queue."""
    return engine.queue("mail", {})
