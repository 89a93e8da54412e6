"""Servers for the documentation's examples."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from support.valkey import Server


@pytest.fixture
def redis_url() -> Iterator[str]:
    """An empty server, with the persistence that a new store needs."""
    with closing(Server(durable=True)) as server:
        yield f"redis://127.0.0.1:{server.port}"
