"""The last lines of CI's log name the failed steps and their failed tests."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from support.wait import WAIT_TIMEOUT

ROOT = Path(__file__).resolve().parents[2]
PYTEST = f"{shlex.quote(sys.executable)} -m pytest --disable-plugin-autoload -p xdist.plugin"
FILES = {
    "conftest.py": "from support.journal import Journal\ndef pytest_configure(config): Journal.register(config)",
    "test_good.py": "def test_passes(): pass",
    "test_broken.py": "import missing_module",
    "test_bad.py": """
import os, time
def test_passes(): pass
def test_fails(): assert False
def test_lacks_a_fixture(missing): pass
def test_crashes(): os._exit(1)
def test_hangs(): time.sleep(600)
""",
    "test_killed.py": """
import os, signal
def test_fails(): assert False
def test_is_running(): os.kill(os.getpid(), signal.SIGKILL)
""",
}

pytestmark = pytest.mark.long


def run_ci(directory: Path, steps: str) -> tuple[int, list[str]]:
    """Return the exit status and the log's last paragraph."""
    for name, text in FILES.items():
        (directory / name).write_text(text)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    process = subprocess.run(
        ["bash", "-c", f'set -uo pipefail\nsource "$0"\n{steps}\nfinish', ROOT / ".ci" / "steps.sh"],
        cwd=directory,
        env=environment | {"PYTHONPATH": str(ROOT / "tests")},
        capture_output=True,
        text=True,
        timeout=3 * WAIT_TIMEOUT,
        check=False,
    )
    return process.returncode, process.stdout.rpartition("\n\n")[2].splitlines()


def test_failures_are_repeated(tmp_path: Path) -> None:
    steps = f"""
        step background {PYTEST} test_broken.py >background.log 2>&1 &
        wait
        step workers {PYTEST} -n 1 -o faulthandler_timeout=2 -o faulthandler_exit_on_timeout=true test_bad.py
        step killed {PYTEST} test_killed.py
        step lint false
        step good {PYTEST} test_good.py
    """

    assert run_ci(tmp_path, steps) == (
        1,
        [
            "FAILED: background",
            "    test_broken.py",
            "FAILED: workers",
            "    test_bad.py::test_fails",
            "    test_bad.py::test_lacks_a_fixture",
            "    test_bad.py::test_crashes",
            "    test_bad.py::test_hangs",
            "FAILED: killed",
            "    test_killed.py::test_fails",
            "    test_killed.py::test_is_running (did not finish)",
            "FAILED: lint",
        ],
    )


def test_success_is_reported(tmp_path: Path) -> None:
    assert run_ci(tmp_path, "step lint true") == (0, ["All steps passed."])
