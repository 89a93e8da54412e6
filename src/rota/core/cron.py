"""The instants at which a schedule fires, its *slots* (S3). Times are microseconds since the Unix epoch, UTC.

``cronsim`` reads cron expressions and finds the next matching time of day. It gets times without a zone, because with a
zone it can return an instant that has passed, and misses times after a change by half an hour. This module decides what
happens when clocks change.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from copy import copy
from datetime import UTC, datetime, timedelta, tzinfo
from functools import lru_cache

from cronsim import CronSim, CronSimError

from rota.core.units import MICROSECONDS

_ALIASES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
}
# How many values the five fields have.
_SIZES = 60, 24, 31, 12, 7
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_DAY, _SECOND, _MICROSECOND = timedelta(days=1), timedelta(seconds=1), timedelta.resolution

NextSlot = Callable[[int], int]
"""Returns the first slot after an instant."""


def every(interval: int, since: int) -> NextSlot:
    """Return the slots of a number of seconds, which are counted from ``since`` in real time."""
    return lambda after: since + max((after - since) // interval + 1, 1) * interval


@lru_cache(1_000)
def cron(expression: str, zone_name: str) -> NextSlot:
    """Return the slots of a cron expression.

    Raises ``ValueError`` for an expression that is wrong or never matches, and for an unknown time zone.
    """
    text = _ALIASES.get(expression, expression)
    zone = find_zone(zone_name)
    fields = text.split()
    try:
        if len(fields) != 5:
            raise CronSimError(f"{len(fields)} fields instead of 5")
        parsed = CronSim(text, datetime(2000, 1, 1))
        for field, size in zip(fields, _SIZES, strict=True):
            if any(int(step) > size for step in re.findall(r"/(\d+)", field)):
                raise CronSimError(f"{field} starts again after {size}, so pass a timedelta for a longer interval")
        if next(copy(parsed), None) is None:
            raise CronSimError("it never matches")
    except CronSimError as error:
        raise ValueError(
            f"the schedule {expression!r} cannot be used ({error}): write minute, hour, day of the month, month and "
            f'day of the week, such as "0 7 * * mon-fri", or one of {", ".join(_ALIASES)}'
        ) from None
    find = _find_real_time if fields[0].startswith("*") or fields[1].startswith("*") else _find_time_of_day
    return lambda after: _to_microseconds(find(parsed, zone, _EPOCH + after * _MICROSECOND))


def text_of(slot: int) -> str:
    """Return a slot as the header ``rota-slot`` has it."""
    return (_EPOCH + slot * _MICROSECOND).isoformat().replace("+00:00", "Z")


def _matches(parsed: CronSim, local: datetime) -> CronSim:
    """Return the matches after a local time. To read the expression each time would take longer than to find one."""
    matches = copy(parsed)
    matches.dt = local.replace(microsecond=0)
    return matches


def _find_time_of_day(parsed: CronSim, zone: tzinfo, after: datetime) -> datetime:
    """Return the first match after an instant, once in each night.

    A time that comes twice counts the first time, and one that is left out comes when the clocks have changed.
    """
    for local in _matches(parsed, after.astimezone(zone).replace(tzinfo=None)):
        found = local.replace(tzinfo=zone).astimezone(UTC)
        if found.astimezone(zone).replace(tzinfo=None) != local:
            # There is no such time, and Python has used the offset before the change. The other one leads before it.
            found = _first_change(zone, local.replace(tzinfo=zone, fold=1).astimezone(UTC), found) or found
        if found > after:
            return found
    raise _no_slot(parsed)


def _find_real_time(parsed: CronSim, zone: tzinfo, after: datetime) -> datetime:
    """Return the first instant after another one at which the local time matches."""
    local = after.astimezone(zone).replace(tzinfo=None)
    offset = local - after.replace(tzinfo=None)
    while True:
        # As long as the clocks do not change, real time and local time differ by the offset.
        match = next(_matches(parsed, local), None)
        if match is None:
            raise _no_slot(parsed)
        found = (match - offset).replace(tzinfo=UTC)
        change = _first_change(zone, after, found)
        if change is None:
            return found
        # Go on from the new local time, which may itself match.
        after, local = change, change.astimezone(zone).replace(tzinfo=None)
        offset = local - after.replace(tzinfo=None)
        local -= _SECOND


def _first_change(zone: tzinfo, after: datetime, until: datetime) -> datetime | None:
    """Return the first instant after one and not after another at which the offset of a zone changes."""
    offset = after.astimezone(zone).utcoffset()
    while after < until:
        step = min(after + _DAY, until)
        if step.astimezone(zone).utcoffset() != offset:
            before = after
            while step - before > _MICROSECOND:
                middle = before + (step - before) // 2
                if middle.astimezone(zone).utcoffset() == offset:
                    before = middle
                else:
                    step = middle
            return step
        after = step
    return None


def _to_microseconds(instant: datetime) -> int:
    return (instant - _EPOCH) // _MICROSECOND


def _no_slot(parsed: CronSim) -> ValueError:
    return ValueError(f"the schedule {' '.join(parsed.parts[1:])!r} does not match any more in the next 50 years")


def find_zone(name: str) -> tzinfo:
    """Return a time zone. Raises ``ValueError`` if it is not known."""
    from zoneinfo import ZoneInfo

    if not isinstance(name, str):
        raise TypeError(f'tz must be the name of a time zone, such as "Europe/Prague", got {name!r}')
    if name == "UTC":
        return UTC
    try:
        return ZoneInfo(name)
    except (LookupError, ValueError, OSError):
        raise ValueError(
            f'the time zone {name!r} is not known: use a name such as "Europe/Prague", and if this system has no time '
            "zones, install the package tzdata"
        ) from None


# -- What is due -------------------------------------------------------------------------------------------------------


def leave_out(next_slot: NextSlot, pauses: Sequence[Sequence[int]]) -> NextSlot:
    """Return the slots without those in ``pauses``, of which each has a beginning and an end, in order."""

    def next_outside(after: int) -> int:
        slot = next_slot(after)
        for begin, end in pauses:
            if begin < slot <= end:
                slot = next_slot(end)
        return slot

    return next_outside


def find_due(
    next_slot: NextSlot, slot: int, now: int, *, only_latest: bool, within: int | None, most: int
) -> tuple[list[int], int]:
    """Return the slots that get a job now, oldest first, and the slot at which the schedule stands then (S2).

    ``slot`` is the one at which it stands, ``most`` the largest number of slots to return.
    """
    if within is not None and slot < now - within:
        slot = next_slot(now - within - 1)
    if only_latest and slot <= now:
        slot = _find_latest(next_slot, slot, now)
    slots: list[int] = []
    while slot <= now and len(slots) < most:
        slots.append(slot)
        slot = next_slot(slot)
    return slots, slot


def _find_latest(next_slot: NextSlot, first: int, now: int) -> int:
    """Return the latest slot that is due, without a step for each slot of a long outage."""
    span, latest = 60 * MICROSECONDS, first
    while now - span > first:
        found = next_slot(now - span)
        if found <= now:
            latest = found
            break
        span *= 2
    while (following := next_slot(latest)) <= now:
        latest = following
    return latest
