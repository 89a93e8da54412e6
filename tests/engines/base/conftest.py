"""Fixtures for the connection behaviour that PostgreSQL and Valkey have in common."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from support.blocking import Stores
from support.proxy import Proxy, proxy


@pytest.fixture(params=["postgres", "valkey"])
def url(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue(f"{request.param}_url"))


@pytest.fixture
def network(url: str) -> Iterator[Proxy]:
    with proxy(url) as network:
        yield network


@pytest.fixture(params=["sync", "async"])
def open_store(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    stores = Stores(request.param)
    yield stores.open
    stores.close()
