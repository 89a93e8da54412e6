"""Keeps a worker that a test starts from running the jobs of the real store.

`App.testing` replaces the store only in its own process. A worker in a subprocess imports the app afresh, so the test
names its store in an environment variable, which that worker inherits.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from rota.client.urls import store_id
from rota.tasks.lazy_store import LazyStore
from rota.utils.forks import ProcessLocal

_VARIABLE = "ROTA_TEST_STORES"
_lock = ProcessLocal(threading.Lock)


@contextmanager
def exporting(test_store_id: str) -> Iterator[None]:
    """Name a test's store to the processes that start meanwhile. Several apps may be under test at once."""
    if test_store_id.startswith("memory:"):  # No worker can be meant to use this one.
        yield
        return
    with _lock.get():
        _export([*_exported(), test_store_id])
    try:
        yield
    finally:
        with _lock.get():
            if test_store_id in (ids := _exported()):  # The test may have replaced the environment.
                ids.remove(test_store_id)
                _export(ids)


def check_store(binding: LazyStore) -> None:
    """Raise `ValueError` if a test has started this process, and the app would use another store than the test's."""
    if (ids := _exported()) and store_id(*binding.address) not in ids:
        raise ValueError(
            f"this worker was started inside app.testing(), but would run the jobs of {binding} instead of the test's "
            f"store ({', '.join(ids)}): pass the test's URL as --url"
        )


def _exported() -> list[str]:
    return os.environ.get(_VARIABLE, "").splitlines()


def _export(ids: list[str]) -> None:
    if ids:
        os.environ[_VARIABLE] = "\n".join(ids)
    else:
        del os.environ[_VARIABLE]
