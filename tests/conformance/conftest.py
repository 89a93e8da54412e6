"""Collects the conformance tests, and tags them for the summary."""

from __future__ import annotations

from pathlib import Path

import pytest

from conformance.summary import mark

# Skip collecting these without --long: they would generate thousands of deselected tests.
LONG = ("test_cluster.py", "test_redis.py")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return True if collection_path.name in LONG and not config.getoption("--long") else None


def pytest_itemcollected(item: pytest.Item) -> None:
    mark(item)
