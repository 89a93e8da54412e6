"""The conformance suite on the oldest Redis, using scripts instead of functions."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from conformance.suite import *  # noqa: F403
from support import conda_forge
from support.machine import MissingServer
from support.valkey import Server

pytestmark = pytest.mark.long


@pytest.fixture(scope="session")
def redis_server() -> Iterator[Server]:
    try:
        binaries = conda_forge.find_binaries("redis-server", "7.0")
    except ConnectionError as error:
        raise MissingServer("Redis 7.0", error, "Run these tests where conda-forge is reachable.") from None
    server = Server(binaries / "redis-server")
    yield server
    server.close()


@pytest.fixture
def rota_url(redis_server: Server) -> str:
    redis_server.execute("FLUSHALL")
    return redis_server.url() + "&functions=false"
