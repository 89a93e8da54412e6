"""Clocks (C3, C4). Engines read the time in whole microseconds."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from types import FunctionType
from typing import Protocol, runtime_checkable

from rota.core.units import MICROSECONDS


@runtime_checkable
class Clock(Protocol):
    """An object whose ``now`` returns POSIX seconds, such as ``rota.testing.ManualClock``."""

    def now(self) -> float: ...


@runtime_checkable
class SteeredClock(Protocol):
    """A clock that a test moves. It wakes waiting calls when it moves (C4)."""

    autojump: bool
    """Whether a call with ``wait=`` moves the clock instead of waiting."""

    def now(self) -> float: ...

    def now_microseconds(self) -> int: ...

    def subscribe(self, callback: Callable[[], None]) -> None:
        """Call a bound method after each move, until its object is deleted."""

    def jump_to(self, microseconds: int) -> None:
        """Move forward to an instant. If the clock is past it, nothing changes."""


monotonic = partial(time.monotonic)
"""``time.monotonic``, also while a test freezes the time. Libraries for that replace the function in all modules, and a
call with ``wait=`` would never end."""


def wall_clock() -> int:
    """Return the time of this host in microseconds."""
    return time.time_ns() // 1_000


def microseconds_of(clock: Clock | None) -> Callable[[], int]:
    """Return a function that reads the clock in microseconds. Raises ``TypeError`` if it is no clock."""
    if clock is None:
        return wall_clock
    if isinstance(clock, type) and isinstance(vars(clock).get("now"), FunctionType):
        raise TypeError(f"clock must be an instance, got the class {clock!r}: write {clock.__name__}(…)")
    if isinstance(clock, SteeredClock):
        return clock.now_microseconds
    if not isinstance(clock, Clock):
        raise TypeError(f"clock must have a now() method that returns POSIX seconds, got {clock!r}")
    return _Microseconds(clock.now)


class _Microseconds:
    """Reads a clock. Readers of one clock are equal, because stores that share their jobs must share their clock."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now

    def __call__(self) -> int:
        return round(self._now() * MICROSECONDS)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Microseconds) and other._now == self._now

    def __hash__(self) -> int:
        return hash(self._now)
