"""An exception between any two lines of Rota or psycopg leaves no connection or transaction behind (C11)."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any

import pytest

import rota


class Interrupt(BaseException):
    """What a signal handler raises."""


def is_finalizing(frame: FrameType | None) -> bool:
    """Return whether the frame belongs to a ``__del__``. Python ignores exceptions there, and warns of them."""
    while frame is not None and frame.f_code.co_name != "__del__":
        frame = frame.f_back
    return frame is not None


def interrupt(operation: Callable[[], object], at: int) -> bool:
    """Run an operation, and raise an exception at one of its lines. Returns whether it has so many lines."""
    remaining = at

    def trace(frame: FrameType, event: str, argument: object) -> Any:
        nonlocal remaining
        module = str(frame.f_globals.get("__name__"))
        if not module.startswith(("rota.", "psycopg.")) or is_finalizing(frame):
            return None
        remaining -= event == "line"
        if event == "line" and not remaining:
            sys.settrace(None)
            raise Interrupt
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        operation()
    except Interrupt:
        pass
    finally:
        sys.settrace(before)
    return remaining <= 0


@pytest.mark.long
def test_interrupted_transaction(postgres_url: str) -> None:
    """It commits or not, and another thread can use the only connection at once."""
    outcomes = Counter[int]()
    with (
        rota.open(postgres_url, pool_size=1, busy_timeout=5, notify=False) as store,
        ThreadPoolExecutor(1) as other_thread,
    ):
        queue = store.queue("mail")

        def enqueue_two() -> None:
            with store.transaction() as tx:
                queue.enqueue("new", tx=tx)
                queue.enqueue("new", tx=tx)

        def count() -> int:
            with store.transaction():
                return len(queue.jobs())

        at, goes_on = 0, True
        while goes_on:
            at += 1
            goes_on = interrupt(enqueue_two, at)
            outcomes[other_thread.submit(count).result(30)] += 1
            queue.purge()

    assert set(outcomes) == {0, 2}
