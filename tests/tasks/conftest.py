"""An app for each test."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

import rota


@pytest.fixture
def app() -> rota.App:
    """An app without tasks."""
    return rota.App("memory://")


@pytest.fixture
def jobs(app: rota.App, url: str) -> Iterator[Any]:
    """The app's test store on each engine."""
    with app.testing(url) as jobs:
        yield jobs
