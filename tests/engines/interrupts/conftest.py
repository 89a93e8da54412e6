"""Engines whose operations are interrupted. An engine joins with its name in ``ENGINES``."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from rota.engines import open_engine
from rota.engines.protocol import Engine
from rota.testing import ManualClock

ENGINES = ["memory", "sqlite", "postgresql", "valkey"]


@pytest.fixture(params=ENGINES)
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    """An opened engine whose clock stands still."""
    urls = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/test.db?durability=normal"}
    # With one connection, an operation that lost it would stop all others.
    options = {"postgresql": {"pool_size": 1, "notify": False}, "valkey": {"pool_size": 1}}
    servers = {"postgresql": "postgres_url", "valkey": "valkey_url"}
    url = urls.get(request.param) or request.getfixturevalue(servers[request.param])
    opened = open_engine(url, options.get(request.param, {}), ManualClock(1000).now_microseconds)
    yield opened
    opened.close()
