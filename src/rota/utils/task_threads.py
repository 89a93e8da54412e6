"""Lets the process wait, for a limited time, for the threads that tasks have started.

Tasks run in daemon threads, so that a hung one cannot keep the process alive. But a new thread inherits its creator's
`daemon` flag, so Python would kill an ordinary `Thread(target=send_mail)` at exit. Waiting for every daemon thread is
no answer, since those that asked for `daemon=True` are usually endless, and Python has no API that tells them apart.

CPython copies the flag without converting it to `bool`. So the threads that run tasks have a true flag of their own
class, and any other thread that has this very object has inherited it. `check_inheritance` guards that assumption.
"""

from __future__ import annotations

import atexit
import logging
import math
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from rota.utils import forks
from rota.utils.clock import monotonic


class _Flag(int):
    pass


_INHERITED: Any = _Flag(True)
_deadline = -math.inf


class HostThread(threading.Thread):
    """A daemon thread that runs the application's code, and marks the threads that inherit its flag."""

    def __init__(self, name: str, target: Callable[[], object]) -> None:
        super().__init__(target=target, name=name, daemon=_INHERITED)


def check_inheritance() -> None:
    """Raise `RuntimeError` if this Python would hide a task's threads from `inherited`."""
    flags: list[object] = []
    probe = HostThread("rota-probe", lambda: flags.append(threading.Thread().daemon))
    probe.start()
    probe.join()
    if flags[0] is not _INHERITED:
        raise RuntimeError(
            f"on Python {sys.version.split()[0]}, a worker cannot find the threads that its tasks start, and would "
            "kill them as it exits: upgrade Rota, or use an earlier Python"
        )


def inherited() -> list[threading.Thread]:
    """Return the live threads that are daemons only because a task started them."""
    marked = [thread for thread in threading.enumerate() if thread.daemon is _INHERITED]
    return [thread for thread in marked if thread.is_alive() and not isinstance(thread, HostThread)]


def non_daemons() -> list[threading.Thread]:
    """Return the live threads that Python itself waits for at exit."""
    return [thread for thread in threading.enumerate() if not thread.daemon and thread is not threading.main_thread()]


def wait_at_exit(deadline: float) -> None:
    """Wait for the inherited threads until a monotonic deadline, if the process exits before it."""
    global _deadline
    _deadline = deadline
    # Exit handlers run in reverse order, so the threads can still use whatever the application cleans up in its own.
    atexit.unregister(_join)
    atexit.register(_join)


def time_left() -> float:
    """Return the seconds until the deadline of `wait_at_exit`."""
    return _deadline - monotonic()


def are_awaited() -> bool:
    """Return whether an exit would now wait for threads."""
    return time_left() > 0 and bool(inherited() or non_daemons())


def _join() -> None:
    """By now, Python has ended the idle threads of each `ThreadPoolExecutor`."""
    with suppress(KeyboardInterrupt):
        while (threads := inherited()) and time_left() > 0:
            threads[0].join(time_left())
    if _deadline > -math.inf and (names := [thread.name for thread in inherited()]):
        logging.getLogger("rota").warning("Exiting without waiting for these threads: %s", ", ".join(names))


def _forget_deadline() -> None:
    global _deadline
    _deadline = -math.inf


forks.in_child(_forget_deadline)
