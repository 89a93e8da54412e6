"""The example runner rejects broken examples."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

RUNNER = Path(__file__).with_name("runner.py")


def run(text: str, directory: Path) -> subprocess.CompletedProcess[str]:
    (directory / "page.md").write_text(text, encoding="utf-8")
    command = [sys.executable, str(RUNNER), "page.md"]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("```python\nassert 1 == 2\n```\n", "AssertionError"),
        ("```python\nprint(1)\n```\n\n```output\n2\n```\n", "but got\n1"),
        ("```console\n$ echo one\ntwo\n```\n", "but got\none"),
        ("```console\n$ true\n$ exit 3\n```\n", "exited with status 3"),
        ("```console\n$ sh -c 'echo one; exec sleep 60'\none\n^C\n```\n", "exited with status"),
    ],
    ids=["exception", "python-output", "console-output", "exit-status", "unhandled-sigint"],
)
def test_broken_example_fails(text: str, message: str, tmp_path: Path) -> None:
    process = run(text, tmp_path)

    assert process.returncode == 1
    assert message in process.stderr


def test_ellipsis_matches_any_text(tmp_path: Path) -> None:
    assert run("```python\nprint('a b c')\n```\n\n```output\na ... c\n```\n", tmp_path).stdout == "1 examples\n"
