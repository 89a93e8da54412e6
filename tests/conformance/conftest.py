"""Decides which conformance tests run when, and tags them for the summary.

The sync API is generated from the async one, and both call the same engine methods. So every engine runs every test
through the sync API, and the memory engine checks the async API. The other engines repeat that only with `--long`,
except where they have async code of their own.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from conformance import summary

ASYNC_DEPENDS_ON_ENGINE = ("blocking_claims", "interrupts", "races", "transactions")
# Other ways to run the Valkey engine. They only run with `--long`, and never repeat the async tests.
VARIANTS = ("test_cluster.py", "test_redis.py")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return True if collection_path.name in VARIANTS and not config.getoption("--long") else None


def pytest_itemcollected(item: pytest.Item) -> None:
    summary.mark(item)
    if is_async_repeat(item):
        item.add_marker("long")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items[:] = [item for item in items if not (item.path.name in VARIANTS and is_async_repeat(item))]


def is_async_repeat(item: pytest.Item) -> bool:
    if not summary.is_marked(item) or summary.form_of(item) != "async" or item.path.name == "test_memory.py":
        return False
    return item.function.__module__.rpartition(".")[2] not in ASYNC_DEPENDS_ON_ENGINE
