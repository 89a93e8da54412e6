"""A clock that a test moves (C4)."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable

from rota.core import units

_START = 1_700_000_000


class ManualClock:
    """A clock that stands still until the test moves it. Then waiting calls look for jobs again.

    With ``autojump=True``, a call with ``wait=`` does not wait. It moves the clock to the next instant at which a job
    becomes claimable, or to the end of the wait.
    """

    def __init__(self, start: units.Instant = _START, *, autojump: bool = False) -> None:
        self.autojump = autojump
        self._now = units.instant(start, "start")
        self._lock = threading.Lock()
        self._callbacks: list[weakref.WeakMethod[Callable[[], None]]] = []

    def now(self) -> float:
        """Return the time in POSIX seconds."""
        return units.seconds(self._now)

    def now_microseconds(self) -> int:
        """Return the time in microseconds."""
        return self._now

    def advance(self, seconds: units.Duration) -> None:
        """Move the clock forward, or back if ``seconds`` is negative."""
        step = units.duration(seconds, "seconds")
        with self._lock:
            if abs(self._now + step) > units.LIMIT:
                raise ValueError(
                    f"the clock at {self.now()!r} cannot move by {seconds!r} seconds: engines cannot store that time"
                )
            self._now += step
        self._notify()

    def set(self, instant: units.Instant) -> None:
        """Move the clock to an instant, which may be in the past."""
        target = units.instant(instant, "instant")
        with self._lock:
            self._now = target
        self._notify()

    def jump_to(self, microseconds: int) -> None:
        """Move the clock forward to an instant in microseconds. If it is past it, nothing changes."""
        with self._lock:
            if microseconds <= self._now:
                return
            self._now = microseconds
        self._notify()

    def subscribe(self, callback: Callable[[], None]) -> None:
        """Call a bound method after each move, until its object is deleted."""
        with self._lock:
            self._callbacks.append(weakref.WeakMethod(callback))

    def _notify(self) -> None:
        with self._lock:
            alive = [(reference, reference()) for reference in self._callbacks]
            self._callbacks = [reference for reference, callback in alive if callback is not None]
        for _, callback in alive:
            if callback is not None:
                callback()

    def __repr__(self) -> str:
        return f"ManualClock({self.now()!r}, autojump={self.autojump})"
