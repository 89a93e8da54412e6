"""What the tests need from the machine, and what they do without it."""

from __future__ import annotations

import ctypes
import os
import shutil
import signal
import sys
from collections import Counter
from collections.abc import Iterable

import pytest

LINUX_ONLY = pytest.mark.skipif(sys.platform != "linux", reason="this platform is not Linux")

# Each pytest process runs its own PostgreSQL, and a container has only 64 MB of shared memory by default.
_RAM_DISK_MIN_BYTES = 3 * 2**30
_PR_SET_PDEATHSIG = 1


class MissingServer(pytest.skip.Exception):
    """Skips a test whose database server can be neither found nor downloaded."""

    def __init__(self, name: str, cause: Exception, remedy: str) -> None:
        super().__init__(f"{name} is not installed, and could not be downloaded.\n    {remedy}\n    Cause: {cause}")


def is_skipping_allowed() -> bool:
    """Return False in CI, where a skipped test counts as a failure."""
    return not os.environ.get("ROTA_TEST_NO_SKIPS")


def describe_skips(reports: Iterable[pytest.TestReport]) -> list[str]:
    """Return each reason for skipping, with its number of tests."""
    reasons = Counter(report.longrepr[2].partition(": ")[2] for report in reports)
    return [f"{count} skipped because {reason}" for reason, count in reasons.most_common()]


def ram_disk() -> str | None:
    """Return a directory in memory if it has room for databases, or else None for the usual temporary directory."""
    path = "/dev/shm"
    return path if os.access(path, os.W_OK) and shutil.disk_usage(path).free >= _RAM_DISK_MIN_BYTES else None


def die_with_parent(how: signal.Signals = signal.SIGINT) -> None:
    """Have Linux send this child process a signal if the test run is killed."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, how)
