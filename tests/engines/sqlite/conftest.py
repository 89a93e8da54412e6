"""Engines on a file of the test, with a clock that the test moves."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from rota.engines.sqlite import SqliteEngine, open_sqlite
from rota.testing import ManualClock


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1_700_000_000)


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "rota.db")


@pytest.fixture
def opening(path: str, clock: ManualClock) -> Iterator[Callable[..., SqliteEngine]]:
    """Open the file once more. All engines are closed after the test."""
    engines: list[SqliteEngine] = []

    def open_it(**options: Any) -> SqliteEngine:
        options = {"now": clock.now_microseconds, "durability": "normal", "busy_timeout": 20} | options
        engines.append(open_sqlite(path, url=f"sqlite:///{path}", **options))
        return engines[-1]

    yield open_it
    for engine in engines:
        engine.close()


@pytest.fixture
def engine(opening: Callable[..., SqliteEngine]) -> SqliteEngine:
    return opening()
