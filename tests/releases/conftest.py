from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from . import history
from .fleet import Fleet


@pytest.fixture(scope="session")
def last_release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the source and the reference of the last release."""
    return history.check_out(tmp_path_factory.mktemp("release"))


@pytest.fixture
def fleet(engine: str, tmp_path: Path, last_release: Path, request: pytest.FixtureRequest) -> Iterator[Fleet]:
    fixture = {"postgresql": "empty_postgres_url", "valkey": "valkey_url"}.get(engine)
    url = request.getfixturevalue(fixture) if fixture else f"sqlite:///{tmp_path}/shop.db?durability=normal&timeout=60"
    yield (fleet := Fleet(tmp_path, url, last_release))
    for process in fleet.processes:
        process.kill()
        process.wait()
