"""Fire times, including across daylight saving transitions. Contract: S3."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import pairwise, product
from zoneinfo import ZoneInfo

import pytest

from rota.model import cron
from rota.utils.units import MICROSECONDS, instant

MINUTE = timedelta(minutes=1)


def fire_times(expression: str, zone: str, since: datetime, until: datetime) -> Iterator[datetime]:
    """Yield the local fire times in `(since, until]`."""
    trigger = cron.cron(expression, zone)
    fire_time = instant(since, "since")
    while (fire_time := trigger(fire_time)) <= instant(until, "until"):
        yield datetime.fromtimestamp(fire_time / MICROSECONDS, ZoneInfo(zone))


def times(expression: str, zone: str, day: str) -> list[str]:
    """Return the times of day at which an expression fires on one date."""
    begin = datetime.fromisoformat(day).replace(tzinfo=ZoneInfo(zone))
    end = (begin + timedelta(days=1)).astimezone(UTC)
    return [f"{fire_time:%H:%M%z}" for fire_time in fire_times(expression, zone, begin - MINUTE, end - MINUTE)]


SPRING, AUTUMN = "2026-03-29", "2026-10-25"


@pytest.mark.parametrize(
    ("expression", "spring", "autumn"),
    [
        ("30 2 * * *", ["03:00+0200"], ["02:30+0200"]),
        ("0 2,3 * * *", ["03:00+0200"], ["02:00+0200", "03:00+0100"]),
        ("0,30 2 * * *", ["03:00+0200"], ["02:00+0200", "02:30+0200"]),
        ("0 7 * * *", ["07:00+0200"], ["07:00+0100"]),
        ("*/30 2 * * *", [], ["02:00+0200", "02:30+0200", "02:00+0100", "02:30+0100"]),
    ],
)
def test_dst_transitions_in_prague(expression: str, spring: list[str], autumn: list[str]) -> None:
    assert times(expression, "Europe/Prague", SPRING) == spring
    assert times(expression, "Europe/Prague", AUTUMN) == autumn


def test_hourly_schedule_fires_in_every_hour_of_a_short_or_long_day() -> None:
    for day, hours in ((SPRING, 23), (AUTUMN, 25)):
        assert len(times("0 * * * *", "Europe/Prague", day)) == hours
        assert len(times("@hourly", "Europe/Prague", day)) == hours


# Ordinary DST, midnight and half-hour transitions, Ramadan, and a move across the date line.
LONG = pytest.mark.long
TRANSITIONS = [
    ("Europe/Prague", "2026-03-28", 3),
    ("Europe/Prague", "2026-10-24", 3),
    pytest.param("America/New_York", "2026-03-07", 3, marks=LONG),
    pytest.param("America/New_York", "2026-10-31", 3, marks=LONG),
    pytest.param("Europe/Dublin", "2026-10-24", 3, marks=LONG),
    pytest.param("America/Havana", "2026-03-07", 3, marks=LONG),
    pytest.param("America/Havana", "2026-10-31", 3, marks=LONG),
    pytest.param("America/Santiago", "2026-04-04", 3, marks=LONG),
    pytest.param("America/Santiago", "2026-09-05", 3, marks=LONG),
    pytest.param("Asia/Beirut", "2026-03-28", 3, marks=LONG),
    pytest.param("Australia/Lord_Howe", "2026-04-04", 3, marks=LONG),
    pytest.param("Australia/Lord_Howe", "2026-10-03", 3, marks=LONG),
    pytest.param("Africa/Casablanca", "2026-02-14", 3, marks=LONG),
    pytest.param("Pacific/Apia", "2011-12-28", 5, marks=LONG),
    pytest.param("Asia/Kathmandu", "2026-05-01", 2, marks=LONG),
]
MINUTES = {"*": range(60), "*/20": range(0, 60, 20), "0": [0], "15,45": [15, 45]}
HOURS = {"*": range(24), "*/5": range(0, 24, 5), "0": [0], "1": [1], "2": [2], "2,3": [2, 3], "23": [23]}


@pytest.mark.parametrize(("zone", "first_day", "days"), TRANSITIONS)
def test_fire_times_match_a_minute_by_minute_simulation(zone: str, first_day: str, days: int) -> None:
    tz = ZoneInfo(zone)
    begin = datetime.fromisoformat(first_day).replace(tzinfo=tz).astimezone(UTC)
    clock = [begin + number * MINUTE for number in range(days * 24 * 60)]
    # For each minute: what wildcard expressions match against, and what fixed times of day match against.
    readings = []
    for before, now in pairwise(time.astimezone(tz) for time in clock):
        # The wall-clock minutes reached for the first time, including any that a transition skipped.
        step = 0 if now.fold else (now.replace(tzinfo=None) - before.replace(tzinfo=None)) // MINUTE
        passed = [now.replace(tzinfo=None) - number * MINUTE for number in range(step)]
        readings.append((now, [(now.hour, now.minute)], [(time.hour, time.minute) for time in passed]))
    for minute, minutes in MINUTES.items():
        for hour, hours in HOURS.items():
            real_time = minute.startswith("*") or hour.startswith("*")
            times = set(product(hours, minutes))
            expected = [now for now, read, passed in readings if not times.isdisjoint(read if real_time else passed)]
            expression = f"{minute} {hour} * * *"
            assert list(fire_times(expression, zone, clock[0], clock[-1])) == expected, expression

            trigger, end = cron.cron(expression, zone), instant(clock[-1], "end")
            ahead = [instant(fire_time, "fire_time") for fire_time in expected]
            for now in clock[::67]:
                start = instant(now, "now")
                later = [fire_time for fire_time in ahead if fire_time > start]
                assert not later or trigger(start) == later[0], (expression, now)
                assert later or trigger(start) > end


def test_repeated_hour_fires_even_on_a_yearly_date() -> None:
    """The second 02:00 of the night follows the first 02:50, although the next local match is a year away."""
    since = datetime(2026, 10, 25, 0, 50, tzinfo=UTC)
    fire_time = next(fire_times("*/20 2 25 10 *", "Europe/Prague", since, since + timedelta(days=400)))
    assert fire_time.astimezone(UTC) == datetime(2026, 10, 25, 1, 0, tzinfo=UTC)


def test_l_is_the_last_day_of_each_month() -> None:
    since, until = datetime(2028, 1, 1, tzinfo=UTC), datetime(2028, 5, 1, tzinfo=UTC)
    assert [fire_time.day for fire_time in fire_times("0 6 L * *", "UTC", since, until)] == [31, 29, 31, 30]


@pytest.mark.parametrize(
    "expression",
    [
        "",
        "0 7 * *",
        "0 0 7 * * *",
        "60 * * * *",
        "*/90 * * * *",
        "0 7 * * funday",
        "0 0 31 2 *",
        "0 0 30 feb *",
        "@reboot",
        "every day",
    ],
)
def test_invalid_or_impossible_expression_is_rejected(expression: str) -> None:
    with pytest.raises(ValueError, match="mon-fri"):
        cron.cron(expression, "UTC")


@pytest.mark.parametrize("zone", ["Europe/Praha", "Europe", "", "../etc/passwd", "CEST", "Mars"])
def test_unknown_time_zone_is_rejected(zone: str) -> None:
    with pytest.raises(ValueError, match="Europe/Prague"):
        cron.cron("0 7 * * *", zone)


def test_interval_counts_from_creation() -> None:
    trigger = cron.every(90, since=1000)
    assert [trigger(after) for after in (0, 1000, 1089, 1090, 1091, 5000)] == [1090, 1090, 1090, 1180, 1180, 5050]


def test_fire_time_is_formatted_in_utc() -> None:
    assert (
        cron.format_fire_time(instant(datetime(2026, 10, 25, 0, 30, tzinfo=UTC), "fire_time")) == "2026-10-25T00:30:00Z"
    )


TEN_MINUTES = cron.every(600, since=0)


def due(
    fire_time: int, now: int, only_latest: bool = False, within: int | None = None, limit: int = 10**6
) -> tuple[int, int]:
    """Return how many runs are due, and the next one."""
    due_times, following = cron.find_due(
        TEN_MINUTES, fire_time, now, only_latest=only_latest, within=within, limit=limit
    )
    assert due_times == [following - 600 * number for number in range(len(due_times), 0, -1)] or len(due_times) == limit
    return len(due_times), following


def test_missed_run_policies_after_an_outage() -> None:
    now = 86_400 + 599
    assert due(600, now) == (144, 87_000)
    assert due(600, now, only_latest=True) == (1, 87_000)
    assert due(600, now, within=60) == (0, 87_000)
    assert due(600, now, limit=100)[0] == 100


def test_within_boundary_is_inclusive() -> None:
    assert due(600, 599, within=60) == (0, 600)
    assert due(600, 600, within=60) == (1, 1200)
    assert due(600, 660, within=60) == (1, 1200)
    assert due(600, 661, within=60) == (0, 1200)


@pytest.mark.parametrize("now", [600, 601, 1199, 1200, 10**9, 10**9 + 600, 10**12])
def test_latest_run_is_found_after_a_long_outage(now: int) -> None:
    due_times, following = cron.find_due(TEN_MINUTES, 600, now, only_latest=True, within=None, limit=100)
    assert (due_times, following) == ([now // 600 * 600], now // 600 * 600 + 600)
