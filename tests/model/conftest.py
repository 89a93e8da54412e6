"""One store of each engine for all traces."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from model.adapter import Clock
from model.engines import ENGINES, temporary_engine
from rota.engines.protocol import Engine


@pytest.fixture(scope="session")
def clock() -> Clock:
    return Clock()


@pytest.fixture(scope="session", params=ENGINES)
def engine(request: pytest.FixtureRequest, clock: Clock) -> Iterator[Engine]:
    """The engine under test."""
    url = ""
    if request.param == "postgresql":
        server = request.getfixturevalue("postgres_server")
        url = server.dsn(server.create_database())
    elif request.param == "valkey":
        # The other databases are for single tests.
        url = request.getfixturevalue("valkey_server").url(1000)
    with temporary_engine(request.param, clock, url) as engine:
        yield engine
