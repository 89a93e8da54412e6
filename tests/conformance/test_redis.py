"""The conformance suite on the oldest Redis, using scripts instead of functions."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from conformance.suite import *  # noqa: F403
from support import conda_forge
from support.valkey import Server

pytestmark = pytest.mark.long


@pytest.fixture(scope="session")
def redis_server() -> Iterator[Server]:
    server = Server(conda_forge.find_binaries("redis-server", "7.0") / "redis-server")
    yield server
    server.close()


@pytest.fixture
def rota_url(redis_server: Server) -> str:
    redis_server.execute("FLUSHALL")
    return redis_server.url() + "&functions=false"
