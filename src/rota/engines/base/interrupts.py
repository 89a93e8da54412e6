"""A lock of an engine that an interrupted operation cannot keep (C11).

An exception of a signal handler can reach an operation between any two of its lines, also just after the lock was taken
or just before it would be released. ``try`` and ``finally`` do not cover these places. So an operation that finds the
lock taken calls ``wait_for``, which looks whether a thread is still in an operation that took it. An operation that
takes the lock keeps it in a local variable named ``lock``:

    lock = self._lock
    if not lock.acquire(False):
        wait_for(lock, timeout)
    try:
        ...
    finally:
        lock.release()

A thread that calls the store without a pause could keep all others from the lock. So an operation that takes long asks
``if lock in starving or not lock.acquire(False)``, which lets a thread go first that has waited for some time.
"""

from __future__ import annotations

import gc
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from operator import call
from types import FrameType
from typing import Any

from rota.core import forks
from rota.core.clock import monotonic
from rota.errors import EngineBusy

# Pauses of a thread that waits, in seconds. Each is longer than the one before.
_FIRST_PAUSE = 0.00005
_LONGEST_PAUSE = 0.002
# So long the first thread waits before it looks at the others, and between two looks. Most operations end earlier.
_LOOK_AFTER = 0.1
# After so many seconds of waiting, a thread goes first. It keeps this right for a limited time, because an interrupted
# thread does not give it back.
_STARVING_AFTER, _FIRST_FOR = 0.01, 0.5
# If more threads wait, each of them wakes up less often.
_MOST_AWAKE = 8
_waiting: set[int] = set()
"""The threads that wait for a lock. An interrupted one may be left here, which harms little."""
# With these libraries, an operation can stand still where no thread is, for example while another process writes. So a
# lock is never thought to be left behind. Their exceptions come only where ``finally`` releases it.
_GREEN = {"gevent", "eventlet"}
# One thread at a time may decide that a lock was left behind.
_deciding = threading.Lock()
# The locks for which a thread has waited too long: which thread, and until when it goes first.
starving: dict[threading.Lock, tuple[int, float]] = {}


def _forget_threads() -> None:
    """Forget what other threads were doing when this process was forked, because they do not go on here."""
    global _deciding
    _deciding = threading.Lock()
    _waiting.clear()
    starving.clear()


forks.in_child(_forget_threads)


def wait_for(lock: threading.Lock, timeout: float, keeper: Callable[[], object] | None = None) -> None:
    """Take a lock that another operation has. Release it first if that operation was interrupted.

    ``keeper`` returns an object that keeps the lock between operations, such as an open transaction, or ``None``.
    Raises ``EngineBusy`` after ``timeout`` seconds, and at once if this thread itself is in the operation, because a
    signal handler called the store in the middle of it.
    """
    if _is_in_operation(sys._getframe(1).f_back, lock, getattr):
        raise EngineBusy(
            "a signal handler called the store in the middle of another operation of this thread, so nothing was "
            "changed: call the store after the operation"
        )
    me = threading.get_ident()
    _waiting.add(me)
    start = monotonic()
    pause = _FIRST_PAUSE
    try:
        while _find_first(lock) not in (None, me) or not lock.acquire(False):
            now = monotonic()
            if now >= start + timeout:
                raise EngineBusy(f"other threads kept the store busy for {timeout:g} seconds, so nothing was changed")
            is_first = False
            if now >= start + _STARVING_AFTER:
                is_first = starving.setdefault(lock, (me, now + _FIRST_FOR))[0] == me
            if is_first and _GREEN.isdisjoint(sys.modules):
                # It gets the lock at the moment at which it is released. A pause would keep the lock from all threads.
                # But while the main thread waits, a signal handler may need the lock, and waits only for a pause.
                is_main = me == threading.main_thread().ident
                if not is_main and lock.acquire(timeout=_LOOK_AFTER):
                    return
                _pause(lock, _LOOK_AFTER if is_main else 0, keeper, look=True)
                continue
            _pause(lock, pause, keeper, look=False)
            # Hundreds of threads that wake up so often would leave no time to the one that has the lock.
            pause = min(2 * pause, _LONGEST_PAUSE * max(1, len(_waiting) / _MOST_AWAKE))
    finally:
        _waiting.discard(me)
        if starving and starving.get(lock, (0, 0.0))[0] == me:
            starving.pop(lock, None)


def _find_first(lock: threading.Lock) -> int | None:
    """Return the thread that has waited for so long that it goes first, if there is one."""
    first = starving.get(lock)
    if first is None or monotonic() < first[1]:
        return first and first[0]
    starving.pop(lock, None)
    return None


def _pause(lock: threading.Lock, seconds: float, keeper: Callable[[], object] | None, *, look: bool) -> None:
    """Wait, and release the lock if it was left behind. No thread in this function has the lock.

    ``look``: wait no longer than until the lock is free.
    """
    if not look:
        time.sleep(seconds)
        return
    end = monotonic() + seconds
    while lock.locked() and monotonic() < end:
        time.sleep(_LONGEST_PAUSE / 4)
    with _deciding:
        # If there is a keeper, it may change while this thread looks, so that one look does not prove anything.
        if _is_left(lock, keeper) and (keeper is None or _is_left(lock, keeper)):
            # The lock stays taken until here, because only this function could release it.
            lock.release()


def _is_left(lock: threading.Lock, keeper: Callable[[], object] | None) -> bool:
    """Return whether the lock is taken, but no thread is in an operation that took it."""
    if not _GREEN.isdisjoint(sys.modules):
        return False
    is_locked, frames = _at_once(lock.locked, sys._current_frames)
    if not is_locked or any(_is_in_operation(frame, lock, _read_other) for frame in frames.values()):
        return False
    return keeper is None or keeper() is None


def _is_in_operation(frame: FrameType | None, lock: threading.Lock, read: Callable[[FrameType, str], Any]) -> bool:
    """Return whether the thread of this frame is in an operation that may have the lock."""
    pauses = False
    while frame is not None:
        module = frame.f_globals.get("__name__", "")
        if module == __name__:
            pauses = pauses or frame.f_code is _pause.__code__
        elif module.startswith("rota.engines.") and "lock" in frame.f_code.co_varnames:
            if read(frame, "f_locals").get("lock") is lock and not pauses:
                return True
            pauses = False
        frame = read(frame, "f_back")
    return False


def _read_other(frame: FrameType, name: str) -> Any:
    """Return an attribute of a frame of another thread, which must not go on before the interpreter has read it."""
    return _at_once(partial(getattr, frame, name))[0]


def _at_once(*functions: Callable[[], Any]) -> list[Any]:
    """Call functions that are not Python code, while no other thread runs.

    A garbage collection could run Python code in the middle of them, and so let other threads run. Then the interpreter
    would crash, or wait for ever for its own lock.
    """
    before, after = (gc.disable, gc.enable) if gc.isenabled() else (gc.isenabled, gc.isenabled)
    return list(map(call, (before, *functions, after)))[1:-1]
