"""A manual clock for deterministic tests."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable

from rota.utils import units
from rota.utils.exports import public

_START = 1_700_000_000


@public("rota.testing")
class ManualClock:
    """A clock that only moves when the test moves it, so that delays, retries and lease expiry need no sleeping.

    Moving it wakes the calls that are waiting for jobs.

    Args:
        start: The initial time, as a POSIX timestamp or an aware datetime.
        autojump: Instead of blocking, a call with `wait=` advances the clock until a job is ready or the wait ends.

    Example:
        ```python
        clock = ManualClock()
        queue = rota.open("memory://", clock=clock).queue("mail")
        queue.enqueue("reminder", delay=3600)
        clock.advance(3600)
        assert queue.claim_one().payload == "reminder"
        ```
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
        """Move the clock by a duration.

        Args:
            seconds: A number or a timedelta. A negative value moves the clock back.

        Raises:
            ValueError: If the new time is outside the range that engines can store.
        """
        step = units.duration(seconds, "seconds")
        with self._lock:
            if abs(self._now + step) > units.MAX_TIME:
                raise ValueError(
                    f"the clock at {self.now()!r} cannot move by {seconds!r} seconds: engines cannot store that time"
                )
            self._now += step
        self._notify()

    def set(self, instant: units.Instant) -> None:
        """Set the time.

        Args:
            instant: A POSIX timestamp or an aware datetime, which may be in the past.
        """
        target = units.instant(instant, "instant")
        with self._lock:
            self._now = target
        self._notify()

    def jump_to(self, microseconds: int) -> None:
        """Advance to a timestamp in microseconds, unless it has passed. Stores call this for `autojump`."""
        with self._lock:
            if microseconds <= self._now:
                return
            self._now = microseconds
        self._notify()

    def subscribe(self, callback: Callable[[], None]) -> None:
        """Call a bound method after each move, holding it weakly. Stores use this to wake their waiting calls."""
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
