"""A shop whose database also holds the jobs."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import rota

from .shop import Base, Shop


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.long)])
def engine(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def shop(url: str) -> Iterator[Shop]:
    app = rota.App("memory://", task_defaults={"backoff": 0, "keep_done": 10**6})
    with app.testing(url) as jobs:
        shop = Shop(app, jobs, url)
        Base.metadata.create_all(shop.engine)
        yield shop
        Base.metadata.drop_all(shop.engine)
        shop.engine.dispose()
