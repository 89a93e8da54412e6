"""An interrupt-safe lock for the memory and SQLite engines."""

import threading
from collections.abc import Callable
from contextlib import suppress

from rota.errors import EngineBusy
from rota.utils import forks


class Mutex:
    """Runs one function at a time, and is released even if a signal handler raises.

    `with lock:` has no timeout, and Ctrl-C between `acquire` and `try` would leave a plain lock held. An `RLock`
    records its owner, so it can be acquired inside `try` and released unconditionally.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._is_running = False

    @property
    def is_held(self) -> bool:
        """Whether any thread is running a function under the lock."""
        return self._is_running

    def run[*Ts, T](self, timeout: float, function: Callable[[*Ts], T], *args: *Ts) -> T:
        """Call `function(*args)` while holding the lock.

        Raises:
            EngineBusy: If the lock is not free within `timeout` seconds, or if this thread already holds it.
        """
        try:
            if not self._lock.acquire(timeout=timeout):
                raise EngineBusy(f"other threads kept the store busy for {timeout:g} seconds, so nothing was changed")
            if self._is_running:
                raise EngineBusy(
                    "the store was called during another operation of the same thread, probably from a signal "
                    "handler, so nothing was changed: make the call after the handler returns"
                )
            try:
                self._is_running = True
                return function(*args)
            finally:
                self._is_running = False
        finally:
            try:
                self._lock.release()
            except RuntimeError:
                pass  # This thread never acquired the lock.

    def before_fork(self, deadline: float) -> None:
        """Hold the lock across a fork, so that the child does not inherit a half-finished operation."""
        self._lock.acquire(timeout=forks.lock_timeout(deadline))

    def after_fork(self, *, child: bool) -> None:
        """Release the lock in the parent, and replace it in the child."""
        if child:
            self._lock = threading.RLock()
            self._is_running = False
        else:
            with suppress(RuntimeError):  # `before_fork` timed out.
                self._lock.release()
