"""Human-readable counts, durations and times, shared by the CLI and the dashboard."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Any

MISSING = "–"

# Each unit's suffix, its length in seconds, and the amount at which the next unit takes over.
_UNITS = (("ms", 0.001, 1_000), ("s", 1, 100), ("m", 60, 100), ("h", 3_600, 48))
_DAY = 86_400


def without_internals(payload: object) -> object:
    """Drop the members that Rota adds to a task's arguments or result, which mean nothing to a reader."""
    if not isinstance(payload, dict):
        return payload
    return {name: value for name, value in payload.items() if name not in ("__keywords__", "__unset__")}


def format_count(value: float, capped: bool = False) -> str:
    """Return `1,934`, or `10,000+` if counting stopped at a cap."""
    return f"{value:,.0f}+" if capped else f"{value:,.0f}"


def pluralize(count: int, noun: str, capped: bool = False) -> str:
    """Return `1 job`, `2 batches` or `10,000+ jobs`."""
    if count != 1 or capped:
        noun += "es" if noun.endswith(("ch", "s")) else "s"
    return f"{format_count(count, capped)} {noun}"


def format_percent(fraction: float) -> str:
    """Return a fraction as `2.5%`. Only exact values are shown as `0%` or `100%`."""
    if 0 < fraction < 0.001:
        return "<0.1%"
    if 0.999 < fraction < 1:
        return ">99.9%"
    return f"{round(fraction * 100, 1):g}%"


def format_duration(seconds: float | None) -> str:
    """Return a duration in a single unit, such as `250ms`, `1.5s`, `47m`, `3h` or `12d`."""
    if seconds is None:
        return MISSING
    if seconds <= 0:
        return "0s"
    for suffix, length, limit in _UNITS:
        if round(seconds / length) < limit:
            return _format_amount(seconds / length) + suffix
    return _format_amount(seconds / _DAY) + "d"


def format_interval(seconds: float) -> str:
    """Return a duration exactly, such as `10h 30m` or `1.5s`."""
    minutes, microseconds = divmod(round(seconds * 1_000_000), 60_000_000)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    parts = {"d": days, "h": hours, "m": minutes, "s": microseconds / 1_000_000}
    return " ".join(f"{amount:.10g}{suffix}" for suffix, amount in parts.items() if amount)


def format_relative(instant: float | None, now: float) -> str:
    """Return a POSIX time as `3m ago`, `now` or `in 20s`."""
    if instant is None:
        return MISSING
    seconds = round(instant - now)
    if seconds == 0:
        return "now"
    return f"in {format_duration(seconds)}" if seconds > 0 else f"{format_duration(-seconds)} ago"


def format_time(instant: float | None, now: float | None = None, *, seconds: bool = True) -> str:
    """Return a POSIX time in UTC, as `2026-03-01 14:05:09`. The date is omitted if it is the same as that of `now`."""
    if instant is None:
        return MISSING
    try:
        time = datetime.fromtimestamp(instant, UTC)
    except OverflowError, OSError, ValueError:
        return "the distant future" if instant > 0 else "the distant past"
    clock = f"{time:%H:%M:%S}" if seconds else f"{time:%H:%M}"
    is_today = now is not None and instant // _DAY == now // _DAY
    return clock if is_today else f"{time.date()} {clock}"


def _format_amount(amount: float) -> str:
    return f"{round(amount, 1):g}" if amount < 10 else f"{amount:.0f}"


def format_iso(timestamp: float) -> str:
    """Format POSIX seconds exactly, as the CLI's options take them."""
    return datetime.fromtimestamp(timestamp, UTC).isoformat().replace("+00:00", "Z")


def format_inline(payload: Any) -> str:
    """Format a payload on one line, with a dict as keyword arguments: `to="ada", copies=2`."""
    if isinstance(payload, dict):
        return ", ".join(f"{name}={format_json(value, indent=None)}" for name, value in payload.items())
    return format_json(payload, indent=None)


def format_json(value: Any, indent: int | None = 2, separators: tuple[str, str] | None = None) -> str:
    """Format a value as JSON, falling back to `repr`."""
    if isinstance(value, Exception):
        return f"Cannot be decoded: {value}"
    try:
        return json.dumps(value, indent=indent, separators=separators, ensure_ascii=False, default=repr)
    except TypeError, ValueError:  # Unsupported keys, or a circular reference.
        return repr(value)
