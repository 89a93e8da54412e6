"""Treat skipped conformance tests as failures."""

from __future__ import annotations

from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from conformance.summary import is_marked, mark

# Skip collecting these without --long: they would generate thousands of deselected tests.
LONG = ("test_cluster.py", "test_redis.py")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return True if collection_path.name in LONG and not config.getoption("--long") else None


def pytest_itemcollected(item: pytest.Item) -> None:
    mark(item)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: Any) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.skipped and is_marked(item):
        report.outcome = "failed"
        report.longrepr = f"skipped, so it proves nothing: {report.longrepr}"
    return report
