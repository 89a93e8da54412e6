"""Fire times of cron and interval schedules, in microseconds since the Unix epoch.

cronsim parses expressions and matches naive local times. Daylight saving time is handled here, because with a time zone
cronsim can return a past instant, and it skips matches after half-hour transitions.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from copy import copy
from datetime import UTC, datetime, timedelta, tzinfo
from functools import lru_cache
from typing import TYPE_CHECKING

from rota.utils import forks
from rota.utils.units import SECOND

if TYPE_CHECKING:
    from zoneinfo import ZoneInfo

    from cronsim import CronSim

_ALIASES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
}
_SYNONYMS = {"@annually": "@yearly", "@midnight": "@daily"}
_RANGE_TO_SUNDAY = re.compile(r"(?i)\b(mon|tue|wed|thu|fri|sat|[1-6])-(?:sun|0)\b")
_FIELD_SIZES = 60, 24, 31, 12, 7
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_DAY = timedelta(days=1)
_SECOND = timedelta(seconds=1)
_MICROSECOND = timedelta(microseconds=1)

Trigger = Callable[[int], int]
"""Maps an instant to the first fire time after it."""


def every(interval: int, since: int) -> Trigger:
    """Return a trigger that fires at a fixed interval, counted from `since`."""
    return lambda after: since + max((after - since) // interval + 1, 1) * interval


def normalize(expression: str) -> str:
    """Return an expression in the form to store, which cronsim and workers of every version can read."""
    expression = expression.strip()
    if len(fields := expression.split()) == 5:
        # Sunday is both 0 and 7, but a range must ascend.
        return expression.removesuffix(fields[-1]) + _RANGE_TO_SUNDAY.sub(r"\1-7", fields[-1])
    return _SYNONYMS.get(expression, expression)


def zone_key(zone: str | ZoneInfo) -> str:
    """Return the name under which a time zone is stored."""
    key = zone if isinstance(zone, str) else getattr(zone, "key", None)
    if not isinstance(key, str):
        raise TypeError(f'tz must be the name of a time zone, such as "Europe/Prague", or its ZoneInfo, got {zone!r}')
    return key


@lru_cache(1_000)
def cron(expression: str, zone_name: str) -> Trigger:
    """Return the trigger for a cron expression.

    As in Vixie cron, a fixed time of day fires once per day across DST transitions, while an expression with a wildcard
    minute or hour follows the wall clock: it skips a time that does not exist, and fires twice at one that repeats.

    Raises:
        ValueError: If the expression is invalid or never matches, or the time zone is unknown.
    """
    # Imported late, so that the memory store works without third-party packages.
    with forks.importing():
        from cronsim import CronSim, CronSimError

    text = _ALIASES.get(expression, expression)
    zone = find_zone(zone_name)
    fields = text.split()
    try:
        if len(fields) != 5:
            raise CronSimError(f"{len(fields)} fields instead of 5")
        parsed = CronSim(text, datetime(2000, 1, 1))
        for field, size in zip(fields, _FIELD_SIZES, strict=True):
            if any(int(step) > size for step in re.findall(r"/(\d+)", field)):
                raise CronSimError(f"{field} starts again after {size}, so pass a timedelta for a longer interval")
        if next(copy(parsed), None) is None:
            raise CronSimError("it never matches")
    except CronSimError as error:
        raise ValueError(
            f"the schedule {expression!r} cannot be used ({error}): write minute, hour, day of the month, month and "
            f'day of the week, such as "0 7 * * mon-fri", or one of {", ".join(_ALIASES)}'
        ) from None
    minute, hour = fields[:2]
    find = _find_wildcard_match if minute.startswith("*") or hour.startswith("*") else _find_fixed_time
    return lambda after: (find(parsed, zone, _EPOCH + after * _MICROSECOND) - _EPOCH) // _MICROSECOND


def format_fire_time(fire_time: int) -> str:
    """Format a fire time as ISO 8601 in UTC."""
    return (_EPOCH + fire_time * _MICROSECOND).isoformat().replace("+00:00", "Z")


def _matches(parsed: CronSim, local: datetime) -> CronSim:
    """Iterate over the matches after a local time. Copying avoids parsing the expression again."""
    matches = copy(parsed)
    matches.dt = local.replace(microsecond=0)
    return matches


def _find_fixed_time(parsed: CronSim, zone: tzinfo, after: datetime) -> datetime:
    """Find the next match. A repeated time fires on its first occurrence, and a skipped time at the transition."""
    for local in _matches(parsed, after.astimezone(zone).replace(tzinfo=None)):
        candidate = local.replace(tzinfo=zone).astimezone(UTC)
        if candidate.astimezone(zone).replace(tzinfo=None) != local:
            # This local time falls in a DST gap. Its two interpretations bracket the transition.
            earlier = local.replace(tzinfo=zone, fold=1).astimezone(UTC)
            candidate = _next_transition(zone, earlier, candidate) or candidate
        if candidate > after:
            return candidate
    raise _no_match_error(parsed)


def _find_wildcard_match(parsed: CronSim, zone: tzinfo, after: datetime) -> datetime:
    """Find the next instant at which the local time matches, even if that time is repeated."""
    local = after.astimezone(zone).replace(tzinfo=None)
    offset = local - after.replace(tzinfo=None)
    while True:
        # Assume a constant UTC offset, then check for a transition on the way.
        match = next(_matches(parsed, local), None)
        if match is None:
            raise _no_match_error(parsed)
        candidate = (match - offset).replace(tzinfo=UTC)
        change = _next_transition(zone, after, candidate)
        if change is None:
            return candidate
        # Restart at the transition, which may itself match.
        after, local = change, change.astimezone(zone).replace(tzinfo=None)
        offset = local - after.replace(tzinfo=None)
        local -= _SECOND


def _next_transition(zone: tzinfo, after: datetime, until: datetime) -> datetime | None:
    """Find the first UTC offset transition in `(after, until]`, by daily steps and then bisection."""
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


def _no_match_error(parsed: CronSim) -> ValueError:
    return ValueError(f"the schedule {' '.join(parsed.parts[1:])!r} has no match in the next 50 years")


@forks.importing()
def find_zone(name: str) -> tzinfo:
    """Look up an IANA time zone, or raise `ValueError`."""
    from zoneinfo import ZoneInfo

    if name == "UTC":
        return UTC
    try:
        return ZoneInfo(name)
    except LookupError, ValueError, OSError:
        raise ValueError(
            f'the time zone {name!r} is not known: use a name such as "Europe/Prague", and if this system has no time '
            "zones, install the package tzdata"
        ) from None


def skip_pauses(trigger: Trigger, pauses: Sequence[Sequence[int]]) -> Trigger:
    """Wrap a trigger so that it skips the sorted `(start, end)` ranges."""

    def next_outside(after: int) -> int:
        fire_time = trigger(after)
        for begin, end in pauses:
            if begin < fire_time <= end:
                fire_time = trigger(end)
        return fire_time

    return next_outside


def find_due(
    trigger: Trigger, fire_time: int, now: int, *, only_latest: bool, within: int | None, limit: int
) -> tuple[list[int], int]:
    """Return up to `limit` due fire times, starting from `fire_time`, and the fire time that follows them."""
    if within is not None and fire_time < now - within:
        fire_time = trigger(now - within - 1)
    if only_latest and fire_time <= now:
        fire_time = _find_latest(trigger, fire_time, now)
    fire_times: list[int] = []
    while fire_time <= now and len(fire_times) < limit:
        fire_times.append(fire_time)
        fire_time = trigger(fire_time)
    return fire_times, fire_time


def _find_latest(trigger: Trigger, first: int, now: int) -> int:
    """Find the latest due fire time by exponential search, so that a long outage is cheap to skip."""
    span, latest = 60 * SECOND, first
    while now - span > first:
        candidate = trigger(now - span)
        if candidate <= now:
            latest = candidate
            break
        span *= 2
    while (following := trigger(latest)) <= now:
        latest = following
    return latest
