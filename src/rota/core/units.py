"""Checks numbers and converts times (C1, C2, C6).

Callers give and get POSIX seconds as ``float``. Inside Rota, times are whole microseconds as ``int``. Only this module
rounds.
"""

from __future__ import annotations

import math
from datetime import UTC, datetime, timedelta

MICROSECONDS = 1_000_000
# The sum of an instant and a duration fits into a signed 64-bit integer, the type of the columns.
LIMIT = 4_000_000_000_000 * MICROSECONDS
PRIORITY_MAX = 2**31 - 1
# Engines also store the negative of a priority, in 32 bits.
PRIORITY_MIN = -PRIORITY_MAX

Duration = int | float | timedelta
Instant = int | float | datetime

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)


def duration(value: Duration, name: str) -> int:
    """Return a duration, which may be negative, in microseconds.

    Raises ``TypeError`` for other types, also for ``bool``, and ``ValueError`` for NaN, infinities and values that no
    engine can store.
    """
    if type(value) is int:
        return _bounded(value * MICROSECONDS, name, value)
    if isinstance(value, timedelta):
        return _bounded(value // _MICROSECOND, name, value)
    return _bounded(_from_number(value, name, "seconds as int, float or timedelta"), name, value)


def positive(value: Duration, name: str) -> int:
    """Return a duration in microseconds. Raises ``ValueError`` if it is rounded to 0, or is less."""
    if type(value) is int and 0 < value < MICROSECONDS:
        return value * MICROSECONDS
    result = duration(value, name)
    if result <= 0:
        raise ValueError(f"{name} must be more than 0 seconds (after rounding to whole microseconds), got {value!r}")
    return result


def not_negative(value: Duration, name: str) -> int:
    """Return a duration in microseconds. Raises ``ValueError`` if it is less than 0."""
    result = duration(value, name)
    if result < 0:
        raise ValueError(f"{name} must be 0 seconds or more, got {value!r}")
    return result


def pause(value: Duration | None, name: str) -> int:
    """Return a duration of 0 or more in microseconds, and 0 for ``None``."""
    return 0 if value is None else not_negative(value, name)


def instant(value: Instant, name: str) -> int:
    """Return POSIX seconds or an aware ``datetime`` in microseconds.

    Raises ``TypeError`` for other types, and ``ValueError`` for a naive ``datetime``, NaN, infinities and values that
    no engine can store.
    """
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise ValueError(
                f"{name} must not be a naive datetime, got {value!r}: make it aware, for example with "
                "value.replace(tzinfo=datetime.UTC) or value.astimezone()"
            )
        return _bounded((value - _EPOCH) // _MICROSECOND, name, value)
    return _bounded(_from_number(value, name, "POSIX seconds or an aware datetime"), name, value)


def seconds(microseconds: int) -> float:
    """Return microseconds as seconds."""
    return microseconds / MICROSECONDS


def optional_seconds(microseconds: int | None) -> float | None:
    """Return microseconds as seconds, and ``None`` for ``None``."""
    return None if microseconds is None else microseconds / MICROSECONDS


def integer(value: object, name: str, low: int | None = None, high: int | None = None) -> int:
    """Return an integer. Raises ``TypeError`` for other types, ``ValueError`` if it is not from ``low`` to ``high``."""
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError(f"{name} must be an int, got {value!r}")
    if (low is not None and value < low) or (high is not None and value > high):
        accepted = f"{low} or more" if high is None else f"{low} to {high}"
        raise ValueError(f"{name} must be {accepted}, got {_shown(value)}")
    return int(value)


def priority(value: int, name: str = "priority") -> int:
    """Return a priority. Raises ``ValueError`` if it or its negative does not fit into 32 bits."""
    return integer(value, name, PRIORITY_MIN, PRIORITY_MAX)


def _from_number(value: object, name: str, accepted: str) -> int:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise TypeError(f"{name} must be {accepted}, got {value!r}")
    if isinstance(value, int):
        return value * MICROSECONDS
    if not math.isfinite(value):
        raise ValueError(f"{name} must be a finite number, got {value!r}")
    microseconds = value * MICROSECONDS
    if math.isinf(microseconds):
        # The product is too large for a float, so it is outside the limits, too.
        return LIMIT + 1 if value > 0 else -LIMIT - 1
    return round(microseconds)


def _bounded(microseconds: int, name: str, value: object) -> int:
    if not -LIMIT <= microseconds <= LIMIT:
        limit = LIMIT // MICROSECONDS
        raise ValueError(f"{name} must lie within -{limit} … {limit} seconds, got {_shown(value)}")
    return microseconds


def _shown(value: object) -> str:
    try:
        return repr(value)
    except ValueError:
        # Python refuses to convert integers with thousands of digits.
        return f"an {type(value).__name__} with thousands of digits"
