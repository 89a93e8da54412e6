from __future__ import annotations

import fcntl
import json
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
import redis

from . import history
from .fleet import Fleet

HERE = Path(__file__).parent


@pytest.fixture(scope="session")
def check_out(tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config) -> Callable[[str], Path]:
    """Returns a folder with the source and the reference of a release. xdist's workers share it, and its bytecode."""
    root = tmp_path_factory.getbasetemp()
    if hasattr(pytestconfig, "workerinput"):
        root = root.parent

    def check_out(version: str) -> Path:
        folder = root / f"release-{version}"
        with (root / "release.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not folder.exists():
                history.check_out(version, tmp_path_factory.mktemp("release")).rename(folder)
        return folder

    return check_out


@pytest.fixture(scope="session")
def last_release(check_out: Callable[[str], Path]) -> Path:
    return check_out(history.VERSION)


@pytest.fixture
def old_url(engine: str, release: str, tmp_path: Path, request: pytest.FixtureRequest) -> str:
    """The URL of a store restored from a release's snapshot."""
    if engine == "valkey":
        url: str = request.getfixturevalue("valkey_url")
        with redis.Redis.from_url(url.replace("valkey:", "redis:").partition("?")[0]) as client:
            for line in (HERE / release / "valkey.jsonl").read_text(encoding="utf-8").splitlines():
                client.execute_command(*(word.encode("latin-1") for word in json.loads(line)))
        return url
    text = (HERE / release / f"{engine}.sql").read_text(encoding="utf-8")
    if engine == "sqlite":
        with closing(sqlite3.connect(tmp_path / "old.db")) as connection:
            connection.executescript(text)
        return f"sqlite:///{tmp_path}/old.db?durability=normal"
    url = request.getfixturevalue("empty_postgres_url")
    with psycopg.connect(url) as connection:
        connection.execute(text.encode())
    return url


@pytest.fixture
def fleet(
    engine: str, tmp_path: Path, check_out: Callable[[str], Path], request: pytest.FixtureRequest
) -> Iterator[Fleet]:
    fixture = {"postgresql": "empty_postgres_url", "valkey": "valkey_url"}.get(engine)
    url = request.getfixturevalue(fixture) if fixture else f"sqlite:///{tmp_path}/shop.db?durability=normal&timeout=60"
    yield (fleet := Fleet(tmp_path, url, check_out))
    for process in fleet.processes + fleet.piped:
        process.kill()
        process.wait()
