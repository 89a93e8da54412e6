"""Builds the sdist and the wheel once per test run."""

from __future__ import annotations

import fcntl
import os
import sys
from pathlib import Path

import pytest
from commands import run


@pytest.fixture(scope="session")
def distributions(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory containing the sdist and the wheel built from it."""
    shared = tmp_path_factory.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        shared = shared.parent
    directory = shared / "distributions"
    with open(shared / "distributions.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            unfinished = tmp_path_factory.mktemp("build")
            run(sys.executable, "-m", "build", "--no-isolation", "--outdir", unfinished)
            unfinished.rename(directory)
    return directory


@pytest.fixture(scope="session")
def wheel(distributions: Path) -> Path:
    """Path of a fresh wheel of this source tree."""
    (built,) = distributions.glob("*.whl")
    return built
