"""A skipped test of the conformance suite has failed, because it proves nothing."""

from __future__ import annotations

from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from conformance.tally import is_marked, mark

# Without ``--long``, each process would make thousands of tests of these and drop them.
LONG = ("test_cluster.py", "test_redis.py")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return True if collection_path.name in LONG and not config.getoption("--long") else None


def pytest_itemcollected(item: pytest.JobSpec) -> None:
    mark(item)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.JobSpec, call: Any) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.skipped and is_marked(item):
        report.outcome = "failed"
        report.longrepr = f"skipped, so it proves nothing: {report.longrepr}"
    return report
