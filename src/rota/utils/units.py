"""Validation of numbers, and conversion of times and sizes.

The public API uses seconds. Internally, times are integer microseconds, so that boundaries are exact and the same on
every engine. Validators take the argument's name for their `TypeError` or `ValueError`.
"""

from __future__ import annotations

import math
from datetime import UTC, datetime, timedelta

from rota.utils.postponed import Postponed
from rota.utils.quoting import excerpt

MICROSECONDS = 1_000_000
"""The factor that converts seconds to microseconds."""
SECOND = MICROSECONDS
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
DAY = 24 * HOUR
# An instant plus a duration must fit in a signed 64-bit column.
MAX_TIME = 4_000_000_000_000 * SECOND
MAX_INT32 = 2**31 - 1
MAX_PRIORITY = MAX_INT32
# Symmetric, because engines sort by the negated priority.
MIN_PRIORITY = -MAX_PRIORITY

Duration = int | float | timedelta
Instant = int | float | datetime

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)


def duration(value: Duration, name: str) -> int:
    """Convert a duration, which may be negative, to microseconds."""
    if type(value) is int and -MAX_INT32 <= value <= MAX_INT32:
        return value * MICROSECONDS
    if isinstance(value, timedelta):
        return _check_range(value // _MICROSECOND, name, value)
    return _check_range(_from_number(value, name, "seconds as int, float or timedelta"), name, value)


def positive(value: Duration, name: str) -> int:
    """Convert a duration that must be at least one microsecond."""
    result = duration(value, name)
    if result <= 0:
        raise ValueError(
            f"{name} must be more than 0 seconds (after rounding to whole microseconds), got {excerpt(value)}"
        )
    return result


def not_negative(value: Duration, name: str) -> int:
    """Convert a duration that must be zero or more."""
    result = duration(value, name)
    if result < 0:
        raise ValueError(f"{name} must be 0 seconds or more, got {excerpt(value)}")
    return result


def instant(value: Instant, name: str) -> int:
    """Convert POSIX seconds or an aware `datetime` to microseconds since the epoch."""
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise ValueError(
                f"{name} must not be a naive datetime, got {excerpt(value)}: make it aware, for example with "
                "value.replace(tzinfo=datetime.UTC) or value.astimezone()"
            )
        return _check_range((value - _EPOCH) // _MICROSECOND, name, value)
    return _check_range(_from_number(value, name, "POSIX seconds or an aware datetime"), name, value)


def seconds(microseconds: int) -> float:
    """Convert microseconds to seconds."""
    return microseconds / MICROSECONDS


def optional_seconds(microseconds: int | None) -> float | None:
    """Convert microseconds to seconds, passing `None` through."""
    return None if microseconds is None else microseconds / MICROSECONDS


def integer(value: object, name: str, low: int | None = None, high: int | None = None) -> int:
    """Validate an integer against optional inclusive bounds. Booleans are rejected."""
    if isinstance(value, bool) or not isinstance(value, int):
        if isinstance(value, Postponed):  # An ID from a call that waited for a commit.
            return integer(value.resolve(), name, low, high)
        raise TypeError(f"{name} must be an int, got {excerpt(value)}")
    if (low is not None and value < low) or (high is not None and value > high):
        accepted = f"{low} or more" if high is None else f"{low} to {high}"
        raise ValueError(f"{name} must be {accepted}, got {_safe_repr(value)}")
    return int(value)


def priority(value: int, name: str = "priority") -> int:
    if type(value) is int and MIN_PRIORITY <= value <= MAX_PRIORITY:
        return value
    return integer(value, name, MIN_PRIORITY, MAX_PRIORITY)


def _from_number(value: object, name: str, accepted: str) -> int:
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise TypeError(f"{name} must be {accepted}, got {excerpt(value)}")
    if isinstance(value, int):
        return value * MICROSECONDS
    if not math.isfinite(value):
        raise ValueError(f"{name} must be a finite number, got {excerpt(value)}")
    microseconds = value * MICROSECONDS
    if math.isinf(microseconds):
        # The multiplication overflowed, so the value is out of range.
        return MAX_TIME + 1 if value > 0 else -MAX_TIME - 1
    return round(microseconds)


def _check_range(microseconds: int, name: str, value: object) -> int:
    if not -MAX_TIME <= microseconds <= MAX_TIME:
        limit = MAX_TIME // MICROSECONDS
        raise ValueError(f"{name} must lie within -{limit} … {limit} seconds, got {_safe_repr(value)}")
    return microseconds


def _safe_repr(value: object) -> str:
    try:
        return repr(value)
    except ValueError:
        # Python refuses to convert integers with thousands of digits.
        return f"an {type(value).__name__} with thousands of digits"


def utf8_size(text: str) -> int:
    """Return the length of text in UTF-8."""
    return len(text) if text.isascii() else len(text.encode(errors="surrogatepass"))
