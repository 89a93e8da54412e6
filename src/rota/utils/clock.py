"""Clock interfaces. Engines read the time as integer microseconds."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from types import FunctionType
from typing import Protocol, runtime_checkable

from rota.utils.exports import public
from rota.utils.quoting import describe_setting
from rota.utils.units import MICROSECONDS


@public("rota.types")
@runtime_checkable
class Clock(Protocol):
    """A source of time for `clock=`, which also takes a function that returns POSIX seconds, such as `time.time`."""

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


def clock_reader(clock: Clock | Callable[[], float] | None) -> Callable[[], int]:
    """Validate a `clock=` argument and return a function that reads it in microseconds."""
    if clock is None:
        return wall_clock
    if isinstance(clock, type) and isinstance(vars(clock).get("now"), FunctionType):
        raise TypeError(f"clock must be an instance, got the class {clock!r}: write {clock.__name__}(…)")
    if isinstance(clock, ControllableClock):
        return clock.now_microseconds
    for now in (getattr(clock, "now", None), clock):
        if callable(now):
            return _ClockReader(now)
    wrong = describe_setting(clock)
    raise TypeError(f"clock must be a function that returns POSIX seconds, or have such a now() method, got {wrong}")


@dataclass(frozen=True)
class _ClockReader:
    """Reads a clock. Readers of the same clock compare equal, which a shared memory store relies on."""

    now: Callable[[], float]

    def __call__(self) -> int:
        seconds = self.now()
        try:
            return round(seconds * MICROSECONDS)
        except TypeError:
            raise TypeError(f"clock must return POSIX seconds, as time.time does, got {seconds!r}") from None
