"""Lets one thread at a time collect garbage, so that finalizers do not run in the middle of unrelated code."""

from __future__ import annotations

import gc
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from rota.utils import forks

TURN_TIMEOUT = 5.0

_turn = forks.ProcessLocal(threading.RLock)
_pause_lock = forks.ProcessLocal(threading.RLock)
# `gc.isenabled()` at the start of each pause. The first entry is the application's setting, and it is popped last.
_was_enabled: list[bool] = []
_collectors: list[int] = []


@contextmanager
def exclusive_collection() -> Iterator[None]:
    """Pause automatic garbage collection, and wait for this thread's turn to call `gc.collect`.

    An automatic collection could run the caller's finalizers in any other thread, and `gc.collect` does nothing while
    another thread is collecting. The wait is limited, because a finalizer may need a lock that a waiting thread holds.
    """
    with ExitStack() as stack:
        with _pause_lock.get():
            _was_enabled.append(gc.isenabled())
            stack.callback(_end_pause)
            gc.disable()
        if _turn.get().acquire(timeout=TURN_TIMEOUT):
            stack.callback(_turn.get().release)
        _collectors.append(threading.get_ident())
        stack.callback(_collectors.remove, threading.get_ident())
        yield


def is_own_turn() -> bool:
    """Return whether the calling thread is inside `exclusive_collection`."""
    return threading.get_ident() in _collectors


def _end_pause() -> None:
    with _pause_lock.get():
        if _was_enabled.pop():
            gc.enable()


def _resume_in_child() -> None:
    if any(_was_enabled):  # The threads that would end these pauses do not exist here.
        gc.enable()


forks.in_child(_resume_in_child)
