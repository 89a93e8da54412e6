"""Clock interfaces. Engines read the time as integer microseconds."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from types import FunctionType
from typing import Protocol, runtime_checkable

from rota.utils.exports import public
from rota.utils.units import MICROSECONDS


@public("rota.types")
@runtime_checkable
class Clock(Protocol):
    """A source of time for `rota.open(clock=…)`."""

    def now(self) -> float:
        """Return the current time in POSIX seconds."""


@runtime_checkable
class ControllableClock(Protocol):
    """A test clock that wakes blocked calls when it moves, such as `rota.testing.ManualClock`."""

    autojump: bool
    """Whether a call with `wait=` moves the clock instead of waiting."""

    def now(self) -> float: ...

    def now_microseconds(self) -> int: ...

    def subscribe(self, callback: Callable[[], None]) -> None:
        """Call a bound method after every move. The clock holds only a weak reference to it."""

    def jump_to(self, microseconds: int) -> None:
        """Advance to an instant, unless it has already passed."""


monotonic = partial(time.monotonic)
"""`time.monotonic`, wrapped so that libraries such as freezegun cannot patch it and stop timeouts from expiring."""


def wall_clock() -> int:
    """Return the system time in microseconds."""
    return time.time_ns() // 1_000


def clock_reader(clock: Clock | None) -> Callable[[], int]:
    """Validate a `clock=` argument and return a function that reads it in microseconds."""
    if clock is None:
        return wall_clock
    if isinstance(clock, type) and isinstance(vars(clock).get("now"), FunctionType):
        raise TypeError(f"clock must be an instance, got the class {clock!r}: write {clock.__name__}(…)")
    if isinstance(clock, ControllableClock):
        return clock.now_microseconds
    if not isinstance(clock, Clock):
        raise TypeError(f"clock must have a now() method that returns POSIX seconds, got {clock!r}")
    return _ClockReader(clock.now)


@dataclass(frozen=True)
class _ClockReader:
    """Reads a clock. Readers of the same clock compare equal, which a shared memory store relies on."""

    now: Callable[[], float]

    def __call__(self) -> int:
        return round(self.now() * MICROSECONDS)
