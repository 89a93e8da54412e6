"""The conformance suite on the SQLite engine."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from conformance.suite import *  # noqa: F403


@pytest.fixture
def rota_url(tmp_path: Path, new_sqlite_store: Path) -> str:
    # The suite does not test durability, so skip fsync.
    return f"sqlite:///{shutil.copy(new_sqlite_store, tmp_path / 'rota.db')}?durability=normal"
