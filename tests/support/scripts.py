"""Writing small Python projects and running them in a fresh interpreter."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from support.wait import WAIT_TIMEOUT


def write_files(directory: Path, files: dict[str, str]) -> None:
    """Write files, given by their relative paths."""
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text, encoding="utf-8")


def run_python(directory: Path, *arguments: str) -> str:
    """Run Python in a directory, assert that it succeeds, and return its standard output."""
    process = subprocess.run(
        [sys.executable, *arguments], cwd=directory, capture_output=True, text=True, timeout=WAIT_TIMEOUT, check=False
    )
    assert process.returncode == 0, process.stdout + process.stderr
    return process.stdout


def shell_environment(*more_prefixes: str) -> dict[str, str]:
    """Return the environment of a reader's shell, with this Python's programs on the path.

    Rota's and pytest's variables are left out, and so are those that start with one of `more_prefixes`.
    """
    excluded = ("ROTA_", "PYTEST_", *more_prefixes)
    kept = {name: value for name, value in os.environ.items() if not name.startswith(excluded)}
    return kept | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{kept['PATH']}"}
