"""The source of earlier releases, taken from the repository's history."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
COMMITS = {"0.1.0": "314224c0f06456aad561f939e3b51217b34de481", "0.2.0": "c1dc382d73d9d796db6f888658dd0bb08cbc5dec"}
*_, LOCKED_OUT, VERSION = COMMITS  # Only the last release can share a store with this one.
FILES = ["src", "docs/reference", "tests/packaging/public_api.txt"]


def check_out(version: str, folder: Path) -> Path:
    """Write a release's files to a folder, or skip the test if there is no history, as in a source distribution."""
    if not (ROOT / ".git").exists():
        pytest.skip(f"running Rota {version} needs a git clone")
    is_shallow = subprocess.check_output(["git", "rev-parse", "--is-shallow-repository"], cwd=ROOT, text=True)
    if is_shallow.strip() == "true":
        pytest.skip(f"running Rota {version} needs the history: run `git fetch --unshallow`")
    archive = subprocess.check_output(["git", "archive", COMMITS[version], *FILES], cwd=ROOT)
    subprocess.run(["tar", "-x"], cwd=folder, input=archive, check=True)
    return folder
