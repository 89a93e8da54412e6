"""A private memory store on a manual clock."""

from collections.abc import Iterator

import pytest

import rota
from rota.testing import ManualClock


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1000)


@pytest.fixture
def store(clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open("memory://", clock=clock) as store:
        yield store


@pytest.fixture
def queue(store: rota.Store) -> rota.Queue:
    return store.queue("mail")
