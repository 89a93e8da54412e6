"""Rate limits and their text format."""

from __future__ import annotations

import re
from functools import lru_cache

from rota.utils import units
from rota.utils.exports import public
from rota.utils.units import MICROSECONDS, SECOND, Duration

_PERIODS = {"s": SECOND, "m": units.MINUTE, "h": units.HOUR, "d": units.DAY}
_PATTERN = re.compile(r"(\d{1,10})/(\d{0,9}\.?\d{0,6})([smhd])(?: burst (\d{1,10}))?", re.ASCII)
_HINT = "write it like '60/m', with s, m, h or d, or as rota.Rate(60, per=60, burst=5)"


@public()
class Rate:
    """A rate limit, enforced as a token bucket. The string `"60/m"` is shorthand for `Rate(60, per=60)`.

    Args:
        count: Number of jobs that may be claimed per period, evenly spaced.
        per: The period in seconds.
        burst: Number of jobs that may be claimed at once after an idle period.

    Raises:
        ValueError: If an argument is not positive, or the rate exceeds 1,000,000 per second.
    """

    __slots__ = ("burst", "count", "interval", "per", "unit")

    def __init__(self, count: int, per: Duration = 1, burst: int = 1) -> None:
        self.count = units.integer(count, "count", 1, units.MAX_INT32)
        self.burst = units.integer(burst, "burst", 1, units.MAX_INT32)
        period = units.positive(per, "per")
        self.per = units.seconds(period)
        self.interval = -(-period // count)
        """The interval between starts in microseconds, rounded up."""
        self.unit = period / count
        """The unrounded interval. `spend` multiplies it by large amounts, which would magnify a rounding error."""
        if period < count:
            raise ValueError(f"a rate must be at most 1,000,000 per second, got {count} in {self.per:g} s")
        if self.interval * self.burst > units.MAX_TIME:
            raise ValueError(f"burst is too large for such a slow rate, got {burst}")

    def __str__(self) -> str:
        period = round(self.per * MICROSECONDS)
        text = f"{self.count}/{_format_period(period)}"
        return f"{text} burst {self.burst}" if self.burst > 1 else text

    def __repr__(self) -> str:
        return f"Rate({self.count}, per={self.per:g}, burst={self.burst})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Rate) and str(self) == str(other)

    def __hash__(self) -> int:
        return hash(str(self))


def _format_period(period: int) -> str:
    """Format microseconds exactly, as a bare unit such as `m` or in seconds such as `1.5s`."""
    for unit, length in _PERIODS.items():
        if period == length:
            return unit
    seconds, fraction = divmod(period, MICROSECONDS)
    return f"{seconds}.{fraction:06}".rstrip("0").rstrip(".") + "s"


@lru_cache(1_000)
def parse(text: str) -> Rate:
    """Parse a rate such as `60/m`, `10/30s` or `500/m burst 50`."""
    match = _PATTERN.fullmatch(text)
    if match is None or match[2] == ".":
        raise ValueError(f"{text[:40]!r} is not a rate: {_HINT}")
    count, length, unit, burst = match.groups()
    return Rate(int(count), per=float(length or 1) * _PERIODS[unit] / MICROSECONDS, burst=int(burst or 1))


def to_text(value: Rate | str, name: str) -> str:
    """Validate a rate argument and return its canonical text."""
    if isinstance(value, Rate):
        return str(value)
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a rate, got {value!r}: {_HINT}")
    try:
        return str(parse(value))
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from None
