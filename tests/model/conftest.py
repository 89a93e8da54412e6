"""One store of each engine for all traces."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from model.engines import ENGINES, opened
from model.side import Clock
from rota.engines.protocol import Engine


@pytest.fixture(scope="session")
def clock() -> Clock:
    return Clock()


@pytest.fixture(scope="session", params=ENGINES)
def judged(request: pytest.FixtureRequest, clock: Clock) -> Iterator[Engine]:
    """The engine that is compared with the model."""
    url = ""
    if request.param == "postgresql":
        server = request.getfixturevalue("postgres_server")
        url = server.dsn(server.create_database())
    elif request.param == "valkey":
        # The other databases are for single tests.
        url = request.getfixturevalue("valkey_server").url(1000)
    with opened(request.param, clock, url) as engine:
        yield engine
