"""The test run copes with missing and hung servers and with deprecations, and explains what it did not run."""

from __future__ import annotations

import os
import subprocess
import sys
from functools import partial
from pathlib import Path

import psutil
import pytest

from support import valkey
from support.cli import is_alive
from support.postgres import Server
from support.wait import WAIT_TIMEOUT, until

pytestmark = pytest.mark.long

# Makes the system's Valkey too old, and the cached one unavailable.
WITHOUT_VALKEY = """
from support import conda_forge, valkey

valkey.OLDEST_VERSION = 1000
conda_forge.failures["valkey-server-9"] = "no network"
"""
# Makes a dependency warn in a call that Rota makes, in every Python process.
WITH_WARNINGS = """
import warnings
import rota

for cls in rota.App, rota.InMemoryTransport:
    def warn_and_init(*args, init=cls.__init__, **kwargs):
        for category in [{categories}]:
            warnings.warn("planted", category)
        init(*args, **kwargs)

    cls.__init__ = warn_and_init
"""


def run_pytest(*arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("ROTA_TEST_")}
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *arguments]
    return subprocess.run(
        command,
        cwd=Path(__file__).parent,
        env=inherited | variables,
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT,
    )


def test_a_missing_server_skips_its_tests_except_in_ci(tmp_path: Path, valkey_server: valkey.Server) -> None:
    (tmp_path / "without_valkey.py").write_text(WITHOUT_VALKEY)
    test = "conformance/test_valkey.py::test_groups_are_served_round_robin[sync]"
    run = partial(run_pytest, "-p", "without_valkey", test, PYTHONPATH=str(tmp_path))

    skipped = run()
    assert skipped.returncode == 0
    assert "1 skipped because Valkey or Redis" in skipped.stdout
    assert "set ROTA_TEST_VALKEY" in skipped.stdout
    assert "1 passed" in run(ROTA_TEST_VALKEY=str(valkey_server.program)).stdout
    assert run(ROTA_TEST_NO_SKIPS="1").returncode == pytest.ExitCode.TESTS_FAILED


@pytest.mark.parametrize("processes", ["0", "1"])
def test_a_selection_of_long_tests_says_to_add_the_option(processes: str) -> None:
    selection = "conformance/test_summary.py", "-k", "skip_counts"

    assert "add --long" in run_pytest(*selection, "-n", processes).stdout
    assert "test_skip_counts" in run_pytest(*selection, "--long", "--collect-only").stdout


@pytest.mark.parametrize(
    ("categories", "options", "summary"),
    [
        ("DeprecationWarning, PendingDeprecationWarning, FutureWarning", "", "2 passed"),
        ("DeprecationWarning", "-W error", "2 failed"),
        ("ResourceWarning", "", "2 failed"),
    ],
)
def test_a_deprecation_is_only_shown_except_in_ci(tmp_path: Path, categories: str, options: str, summary: str) -> None:
    (tmp_path / "sitecustomize.py").write_text(WITH_WARNINGS.format(categories=categories))
    in_process = "tasks/test_enqueue.py::test_a_shared_library_uses_the_running_apps_store"
    in_subprocesses = "docs/test_pages.py::test_examples[README.md]"

    run = run_pytest(in_process, in_subprocesses, PYTHONPATH=str(tmp_path), PYTEST_ADDOPTS=options, PYTHONWARNINGS="")

    assert summary in run.stdout
    assert "planted" in run.stdout
    assert in_subprocesses in run.stdout  # Among the warnings or the failures.


def test_a_server_that_hangs_at_shutdown_is_killed() -> None:
    server = Server(durable=True)
    postmaster = psutil.Process(server.process.pid)
    postmaster.suspend()
    processes = [postmaster, *postmaster.children()]

    server.close()

    until(lambda: not any(is_alive(process.pid) for process in processes))
    assert not server.folder.exists()
