"""Prepares objects with locks for a fork of the process (``os.fork``, ``multiprocessing``).

A forked child has only one thread. A lock that another thread had at this moment would stay locked in the child for
ever, and the data that it protects would stay half changed. So such objects take their locks before the fork, and
release them afterwards in both processes.
"""

from __future__ import annotations

import os
import threading
import time
import weakref
from collections.abc import Callable
from typing import Any, Protocol

# How many seconds a fork waits for the operations of other threads, and at least for each lock, so that a lock that is
# never released does not keep the fork from taking the others.
PATIENCE = 10.0
_LEAST = 0.1


def left(deadline: float) -> float:
    """Return how many seconds to wait for a lock."""
    return max(deadline - time.monotonic(), _LEAST)


class Forking(Protocol):
    """An object with locks."""

    def before_fork(self, deadline: float) -> None:
        """Take the locks. Give up when ``time.monotonic()`` reaches the deadline."""

    def after_fork(self, *, child: bool) -> None:
        """Release the locks. If a C library has forked, ``before_fork`` was not called."""


_watched: weakref.WeakSet[Any] = weakref.WeakSet()
_in_child: list[Callable[[], None]] = []
_prepared: list[Forking] = []
_turn = threading.RLock()


def watch(one: Forking) -> None:
    """Prepare an object for each fork, until it is deleted."""
    _watched.add(one)


def forget(one: Forking) -> None:
    """Stop to prepare an object, if it was watched."""
    _watched.discard(one)


def in_child(act: Callable[[], None]) -> None:
    """Call a function in each child, before the ``after_fork`` of watched objects."""
    _in_child.append(act)


def _before() -> None:
    deadline = time.monotonic() + PATIENCE
    # Only one thread may fork at a time, because two that take the locks in different orders would wait for each other.
    _turn.acquire()
    for one in list(_watched):
        _prepared.append(one)
        one.before_fork(deadline)


def _after_in_parent() -> None:
    try:
        while _prepared:
            _prepared.pop().after_fork(child=False)
    finally:
        _turn.release()


def _after_in_child() -> None:
    global _turn
    _turn = threading.RLock()
    _prepared.clear()
    for act in _in_child:
        act()
    for one in list(_watched):
        one.after_fork(child=True)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before, after_in_parent=_after_in_parent, after_in_child=_after_in_child)
