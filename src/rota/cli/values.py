"""Converts words of the command line: durations, instants, URLs, headers and counts."""

from __future__ import annotations

import re
import time
from argparse import ArgumentTypeError
from datetime import datetime

from rota.core import rates

HELP = """\
A TIME is a number of seconds, or 250ms, 90s, 5m, 2h or 1d. An INSTANT is a TIME from now, or a date and time with its
zone, such as 2030-01-31T08:00+01:00."""

_DURATION = re.compile(r"(\d{1,20}\.?\d{0,9}|\.\d{1,9})(ms|s|m|h|d)?", re.ASCII)
_NUMBER = re.compile(r"-?\d{1,18}", re.ASCII)
_SECONDS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400, None: 1}


def duration(text: str) -> float:
    """Return the seconds of a duration such as ``5``, ``250ms``, ``90s``, ``5m``, ``2h`` or ``1d``."""
    match = _DURATION.fullmatch(text)
    if not match:
        raise ArgumentTypeError(f"{text[:40]!r} is not a duration: write seconds, or 250ms, 90s, 5m, 2h or 1d")
    return float(match[1]) * _SECONDS[match[2]]


def positive_duration(text: str) -> float:
    """Return the seconds of a duration that is not zero."""
    seconds = duration(text)
    if not seconds:
        raise ArgumentTypeError(f"{text!r} is too short: write a longer time, such as 1s")
    return seconds


def instant(text: str) -> float:
    """Return the POSIX seconds of an instant: a duration from now, or ISO 8601 with a time zone."""
    if _DURATION.fullmatch(text):
        return time.time() + duration(text)
    try:
        value = datetime.fromisoformat(text)
    except ValueError:
        raise ArgumentTypeError(
            f"{text[:40]!r} is not an instant: write a time from now, like 30m, or a date like 2030-01-31T08:00+01:00"
        ) from None
    if value.utcoffset() is None:
        local = value.astimezone().isoformat(timespec="minutes")
        raise ArgumentTypeError(f"{text!r} has no time zone: write {local} for the time of this machine")
    return value.timestamp()


def since(text: str) -> float:
    """Return the POSIX seconds of an instant in the past. A duration ends now."""
    return time.time() - duration(text) if _DURATION.fullmatch(text) else instant(text)


def rate(text: str) -> str:
    """Return a rate such as ``60/m`` in its usual form."""
    try:
        return str(rates.parse(text))
    except ValueError:
        raise ArgumentTypeError(f"{text[:40]!r} is not a rate: write it like 60/m or '500/m burst 50'") from None


def url(text: str) -> str:
    """Return the URL of a store. Without this check, an unset variable of the shell would mean the default store."""
    if not text:
        raise ArgumentTypeError("the URL is empty: if it comes from a variable, set that variable")
    return text


def header(text: str) -> tuple[str, str]:
    """Return the name and the value of ``NAME=VALUE``."""
    name, separator, value = text.partition("=")
    if not separator:
        raise ArgumentTypeError(f"{text!r} is not a header: write NAME=VALUE")
    return name, value


def number(text: str) -> int:
    """Return a whole number."""
    if not _NUMBER.fullmatch(text):
        raise ArgumentTypeError(f"{text[:40]!r} is not a whole number, or it is too large")
    return int(text)


def count(text: str) -> int:
    """Return a whole number of at least one."""
    value = number(text)
    if value < 1:
        raise ArgumentTypeError(f"{text!r} is too small: write 1 or more")
    return value
