"""How often jobs may start (R2)."""

from __future__ import annotations

import re
from functools import lru_cache

from rota.core import units
from rota.core.units import MICROSECONDS, Duration

_PERIODS = {"s": MICROSECONDS, "m": 60 * MICROSECONDS, "h": 3_600 * MICROSECONDS, "d": 86_400 * MICROSECONDS}
_TEXT = re.compile(r"(\d{1,10})/(\d{0,9}\.?\d{0,6})([smhd])(?: burst (\d{1,10}))?", re.ASCII)
_SHORTEST_GAP = 100
_FORM = "write it like '60/m', with s, m, h or d, or as rota.Rate(60, per=60, burst=5)"


class Rate:
    """At most ``count`` jobs start in ``per`` seconds, evenly spread, and at most ``burst`` of them at once.

    ``"60/m"`` is the short form of ``Rate(60, per=60)``. Contract: R2.
    """

    __slots__ = ("burst", "count", "gap", "per")

    def __init__(self, count: int, per: Duration = 1, burst: int = 1) -> None:
        self.count = units.integer(count, "count", 1, 2**31 - 1)
        self.burst = units.integer(burst, "burst", 1, 2**31 - 1)
        period = units.positive(per, "per")
        self.per = units.seconds(period)
        self.gap = -(-period // count)
        """The microseconds from one start to the next."""
        if period < _SHORTEST_GAP * count:
            raise ValueError(f"a rate must be at most 10,000 jobs a second, got {count} in {self.per:g} s")
        if self.gap * self.burst > units.LIMIT:
            raise ValueError(f"burst must be smaller for so slow a rate, got {burst}")

    def __str__(self) -> str:
        period = round(self.per * MICROSECONDS)
        unit = next((unit for unit, length in _PERIODS.items() if length == period), None)
        per = unit or f"{period // MICROSECONDS}.{period % MICROSECONDS:06}".rstrip("0").rstrip(".") + "s"
        return f"{self.count}/{per}" + (f" burst {self.burst}" if self.burst > 1 else "")

    def __repr__(self) -> str:
        return f"Rate({self.count}, per={self.per:g}, burst={self.burst})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Rate) and str(self) == str(other)

    def __hash__(self) -> int:
        return hash(str(self))


@lru_cache(1_000)
def parse(text: str) -> Rate:
    """Return the rate that a text like ``60/m``, ``10/30s`` or ``500/m burst 50`` describes."""
    match = _TEXT.fullmatch(text)
    if match is None or match[2] == ".":
        raise ValueError(f"{text[:40]!r} is not a rate: {_FORM}")
    period = float(match[2] or 1) * _PERIODS[match[3]] / MICROSECONDS
    return Rate(int(match[1]), period, int(match[4] or 1))


def to_text(value: Rate | str, name: str) -> str:
    """Return the text that is stored for a rate. Raises ``TypeError`` or ``ValueError`` if it is none."""
    if isinstance(value, Rate):
        return str(value)
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a rate, got {value!r}: {_FORM}")
    try:
        return str(parse(value))
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from None
