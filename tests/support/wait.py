"""Waiting helpers that work however slow the machine is.

Tests never assert that something is fast. To show that a call does not block, they give it a timeout of `FOREVER` and
fail if it has not returned after `WAIT_TIMEOUT`.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

# Seconds after which a test is considered hung.
WAIT_TIMEOUT = 120.0
# A timeout, in seconds, that must never be reached.
FOREVER = 600.0


def until(condition: Callable[[], Any], timeout: float = WAIT_TIMEOUT) -> Any:
    """Poll until the condition returns a truthy value, and return it."""
    start = time.monotonic()
    while not (value := condition()):
        waited = time.monotonic() - start
        assert waited < timeout, f"the condition is still false after {timeout} s"
        # Back off, so that polling does not starve the code under test.
        time.sleep(min(0.002 + waited / 20, 0.05))
    return value


@contextmanager
def not_hanging(timeout: float = WAIT_TIMEOUT) -> Iterator[None]:
    """Fail if the block takes longer than `timeout` seconds."""
    start = time.monotonic()
    yield
    assert time.monotonic() - start < timeout, f"the block took more than {timeout} s"
