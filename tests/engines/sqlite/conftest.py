"""Stores on a temporary database file."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.testing import ManualClock


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1_700_000_000)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "rota.db"


@pytest.fixture
def open_store(path: Path, clock: ManualClock) -> Iterator[Callable[..., rota.Store]]:
    """Open another store on the same file. It has its own connections, as another process would."""
    defaults: dict[str, Any] = {"clock": clock, "durability": "normal", "busy_timeout": 60}
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(rota.open(f"sqlite:///{path}", **defaults | options))


@pytest.fixture
def store(open_store: Callable[..., rota.Store]) -> rota.Store:
    return open_store()


@pytest.fixture
def queue(store: rota.Store) -> Any:
    return store.queue("mail")
