from __future__ import annotations

from pathlib import Path

import pytest

from . import history


@pytest.fixture(scope="session")
def last_release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the source and the reference of the last release."""
    return history.check_out(tmp_path_factory.mktemp("release"))
