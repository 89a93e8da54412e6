"""Copies of the examples."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from .programs import Example


@pytest.fixture
def example(tmp_path: Path) -> Iterator[Callable[[str], Example]]:
    """A function that copies the named example. Its processes are killed after the test."""
    copies: list[Example] = []

    def make(name: str) -> Example:
        copies.append(Example(name, tmp_path))
        return copies[-1]

    yield make
    for copy in copies:
        copy.close()
        # Pytest shows this if the test fails.
        print(copy.outputs())
