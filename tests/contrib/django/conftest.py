"""A project on each kind of database."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from .project import Project


@pytest.fixture(params=["sqlite", "postgresql"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    if request.param == "postgresql":
        return str(request.getfixturevalue("warm_postgres_url"))
    # After `manage.py migrate`.
    return f"sqlite:///{shutil.copy(request.getfixturevalue('new_sqlite_store'), tmp_path / 'project.db')}"


@pytest.fixture
def make(url: str) -> Iterator[Callable[..., Project]]:
    """Return a function that creates the project of the test with `OPTIONS`."""
    from .project import project

    with ExitStack() as stack:

        def create(**options: Any) -> Project:
            entered: AbstractContextManager[Project] = project(url, **options)
            return stack.enter_context(entered)

        yield create


@pytest.fixture
def site(make: Callable[..., Project]) -> Project:
    """A project with the default options."""
    return make()
