"""A store, and an application that connects to the same database through each supported library."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from support.blocking import Stores

from .libraries import LIBRARIES, Application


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
    """A private database for the test."""
    if engine == "postgresql":
        return str(request.getfixturevalue("warm_postgres_url"))
    return f"sqlite:///{shutil.copy(request.getfixturevalue('new_sqlite_store'), tmp_path / 'store.db')}"


@pytest.fixture
def stores(library: type[Application]) -> Iterator[Stores]:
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
def application(url: str, library: type[Application], store: Any, stores: Stores) -> Iterator[Application]:
    """An application connected to the store's database."""
    application = library(url, stores.loop)
    yield application
    application.close()
