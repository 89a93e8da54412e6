"""A store, and a program that uses its database with one of the libraries."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from support.blocking import Stores

from .libraries import LIBRARIES, Caller


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "library" in metafunc.fixturenames:
        kinds = [
            pytest.param(engine, library, id=f"{engine}-{library.__name__}")
            for engine, libraries in LIBRARIES.items()
            for library in libraries
        ]
        metafunc.parametrize(("engine", "library"), kinds, indirect=["engine"])
    elif "engine" in metafunc.fixturenames:
        metafunc.parametrize("engine", LIBRARIES, indirect=True)


@pytest.fixture
def engine(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def url(engine: str, tmp_path: Path, request: pytest.FixtureRequest) -> str:
    """A database that only this test uses."""
    if engine == "postgresql":
        return str(request.getfixturevalue("warm_postgres_url"))
    return f"sqlite:///{tmp_path}/store.db"


@pytest.fixture
def stores(library: type[Caller]) -> Iterator[Stores]:
    stores = Stores("async" if library.asynchronous else "sync")
    yield stores
    stores.close()


@pytest.fixture
def store(url: str, stores: Stores) -> Any:
    return stores.open(url)


@pytest.fixture
def queue(store: Any) -> Any:
    return store.queue("mail")


@pytest.fixture
def caller(url: str, library: type[Caller], store: Any, stores: Stores) -> Iterator[Caller]:
    """A program with a connection to the store's database."""
    caller = library(url, stores.loop)
    yield caller
    caller.close()
