"""Rate limits and their text formats.

A rate that a user writes without a burst has the default one, which depends on the rate. In a store, no burst means a
burst of 1, as every release reads it. So `parse` and `str` are for users' text, and `load` and `dump` for stored text.
"""

from __future__ import annotations

import re
from functools import lru_cache

from rota.utils import units
from rota.utils.exports import public
from rota.utils.generics import T
from rota.utils.units import MICROSECONDS, SECOND, Duration

OPTIONS = ("rate", "rate_per_group")
_PERIODS = {"s": SECOND, "m": units.MINUTE, "h": units.HOUR, "d": units.DAY}
_PATTERN = re.compile(r"(\d{1,10})/(\d{0,9}\.?\d{0,6})([smhd])(?: burst (\d{1,10}))?", re.ASCII)
DEFAULT_BURST_TIME = 20_000
"""The default burst is what a rate allows in this many microseconds, so that workers can claim jobs in batches."""
_HINT = "write it like '60/m', with s, m, h or d, or as rota.Rate(60, per=60, burst=5)"


@public()
class Rate:
    """A rate limit, enforced as a token bucket. The string `"60/m"` is shorthand for `Rate(60, per=60)`.

    Args:
        count: Number of jobs that may be claimed per period, evenly spaced.
        per: The period in seconds.
        burst: Number of jobs that may be claimed at once after an idle period. The default is 1 up to 50 jobs per
            second, and above that what the rate allows in 20 ms.

    Raises:
        ValueError: If an argument is not positive, or the rate exceeds 1,000,000 per second.
    """

    __slots__ = ("burst", "count", "interval", "per", "unit")

    def __init__(self, count: int, per: Duration = 1, burst: int | None = None) -> None:
        self.count = units.integer(count, "count", 1, units.MAX_INT32)
        period = units.positive(per, "per")
        self.per = units.seconds(period)
        self.interval = -(-period // count)
        """The interval between starts in microseconds, rounded up."""
        self.unit = period / count
        """The unrounded interval. `spend` multiplies it by large amounts, which would magnify a rounding error."""
        if period < count:
            raise ValueError(f"a rate must be at most 1,000,000 per second, got {count} in {self.per:g} s")
        self.burst = self._default_burst if burst is None else units.integer(burst, "burst", 1, units.MAX_INT32)
        if self.interval * self.burst > units.MAX_TIME:
            raise ValueError(f"burst is too large for such a slow rate, got {burst}")

    @property
    def _default_burst(self) -> int:
        return -(-DEFAULT_BURST_TIME // self.interval)

    def __str__(self) -> str:
        return _format(self, implied_burst=self._default_burst)

    def __repr__(self) -> str:
        return f"Rate({self.count}, per={self.per:g}, burst={self.burst})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Rate) and str(self) == str(other)

    def __hash__(self) -> int:
        return hash(str(self))


def _format(rate: Rate, *, implied_burst: int) -> str:
    text = f"{rate.count}/{_format_period(round(rate.per * MICROSECONDS))}"
    return text if rate.burst == implied_burst else f"{text} burst {rate.burst}"


def _format_period(period: int) -> str:
    """Format microseconds exactly, as a bare unit such as `m` or in seconds such as `1.5s`."""
    for unit, length in _PERIODS.items():
        if period == length:
            return unit
    seconds, fraction = divmod(period, MICROSECONDS)
    return f"{seconds}.{fraction:06}".rstrip("0").rstrip(".") + "s"


def parse(text: str, implied_burst: int | None = None) -> Rate:
    """Parse a rate such as `60/m`, `10/30s` or `500/m burst 50`."""
    match = _PATTERN.fullmatch(text)
    if match is None or match[2] == ".":
        raise ValueError(f"{text[:40]!r} is not a rate: {_HINT}")
    count, length, unit, burst = match.groups()
    per = float(length or 1) * _PERIODS[unit] / MICROSECONDS
    return Rate(int(count), per, int(burst) if burst else implied_burst)


def from_argument(value: Rate | str, name: str) -> Rate:
    """Validate a rate argument."""
    if isinstance(value, Rate):
        return value
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a rate, got {value!r}: {_HINT}")
    try:
        return parse(value)
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from None


def dump(rate: Rate) -> str:
    """Return the text to store."""
    return _format(rate, implied_burst=1)


@lru_cache(1_000)
def load(stored: str) -> Rate:
    """Parse stored text."""
    return parse(stored, implied_burst=1)


def as_written[T](option: str, stored: T) -> T | str:
    """Return the stored value of any queue option as a user would write it."""
    return str(load(stored)) if option in OPTIONS and isinstance(stored, str) else stored


def adds_default_burst(option: str, stored: object, given: object) -> bool:
    """Return whether an option's given value is the stored one with the default burst, as the same code now means."""
    return option in OPTIONS and isinstance(stored, str) and dump(parse(stored)) == given
