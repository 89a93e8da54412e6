"""The instants of schedules, also in the nights in which clocks change (S3)."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest

from rota.core import cron
from rota.core.units import MICROSECONDS, instant

MINUTE = timedelta(minutes=1)


def found(expression: str, zone: str, since: datetime, until: datetime) -> Iterator[datetime]:
    """Yield the slots after an instant and up to another one, in local time."""
    next_slot = cron.cron(expression, zone)
    slot = instant(since, "since")
    while (slot := next_slot(slot)) <= instant(until, "until"):
        yield datetime.fromtimestamp(slot / MICROSECONDS, ZoneInfo(zone))


def times(expression: str, zone: str, day: str) -> list[str]:
    """Return the times of day at which an expression fires on one date."""
    begin = datetime.fromisoformat(day).replace(tzinfo=ZoneInfo(zone))
    end = (begin + timedelta(days=1)).astimezone(UTC)
    return [f"{slot:%H:%M%z}" for slot in found(expression, zone, begin - MINUTE, end - MINUTE)]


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
def test_both_nights_in_which_clocks_change_in_prague(expression: str, spring: list[str], autumn: list[str]) -> None:
    assert times(expression, "Europe/Prague", SPRING) == spring
    assert times(expression, "Europe/Prague", AUTUMN) == autumn


def test_hourly_slots_come_each_hour_of_real_time() -> None:
    for day, hours in ((SPRING, 23), (AUTUMN, 25)):
        assert len(times("0 * * * *", "Europe/Prague", day)) == hours
        assert len(times("@hourly", "Europe/Prague", day)) == hours


# Changes by an hour in both halves of the year, at midnight, by half an hour, for Ramadan, and over the date line.
LONG = pytest.mark.long
NIGHTS = [
    ("Europe/Prague", "2026-03-28", 3),
    ("Europe/Prague", "2026-10-24", 3),
    pytest.param("America/New_York", "2026-03-07", 3, marks=LONG),
    pytest.param("America/New_York", "2026-10-31", 3, marks=LONG),
    ("Europe/Dublin", "2026-10-24", 3),
    pytest.param("America/Havana", "2026-03-07", 3, marks=LONG),
    ("America/Havana", "2026-10-31", 3),
    pytest.param("America/Santiago", "2026-04-04", 3, marks=LONG),
    pytest.param("America/Santiago", "2026-09-05", 3, marks=LONG),
    pytest.param("Asia/Beirut", "2026-03-28", 3, marks=LONG),
    pytest.param("Australia/Lord_Howe", "2026-04-04", 3, marks=LONG),
    ("Australia/Lord_Howe", "2026-10-03", 3),
    ("Africa/Casablanca", "2026-02-14", 3),
    ("Pacific/Apia", "2011-12-28", 5),
    ("Asia/Kathmandu", "2026-05-01", 2),
]
MINUTES = {"*": range(60), "*/20": range(0, 60, 20), "0": [0], "15,45": [15, 45]}
HOURS = {"*": range(24), "*/5": range(0, 24, 5), "0": [0], "1": [1], "2": [2], "2,3": [2, 3], "23": [23]}


@pytest.mark.parametrize(("zone", "first_day", "days"), NIGHTS)
def test_slots_are_those_of_a_clock_that_is_read_each_minute(zone: str, first_day: str, days: int) -> None:
    """Whatever the instant is from which the next slot is asked for."""
    tz = ZoneInfo(zone)
    begin = datetime.fromisoformat(first_day).replace(tzinfo=tz).astimezone(UTC)
    clock = [begin + number * MINUTE for number in range(days * 24 * 60)]
    # Each minute with the times of day at which a time in real time fires, and those at which a time of day does.
    readings = []
    for before, now in pairwise(one.astimezone(tz) for one in clock):
        # What a wall clock passes for the first time: one minute, or also those that it leaves out.
        step = 0 if now.fold else (now.replace(tzinfo=None) - before.replace(tzinfo=None)) // MINUTE
        passed = [now.replace(tzinfo=None) - number * MINUTE for number in range(step)]
        readings.append((now, [(now.hour, now.minute)], [(one.hour, one.minute) for one in passed]))
    for minute, minutes in MINUTES.items():
        for hour, hours in HOURS.items():
            real_time = minute.startswith("*") or hour.startswith("*")
            times = {(one, other) for one in hours for other in minutes}
            wanted = [now for now, read, passed in readings if not times.isdisjoint(read if real_time else passed)]
            expression = f"{minute} {hour} * * *"
            assert list(found(expression, zone, clock[0], clock[-1])) == wanted, expression

            next_slot, end = cron.cron(expression, zone), instant(clock[-1], "end")
            ahead = [instant(slot, "slot") for slot in wanted]
            for now in clock[::67]:
                start = instant(now, "now")
                later = [slot for slot in ahead if slot > start]
                assert not later or next_slot(start) == later[0], (expression, now)
                assert later or next_slot(start) > end


def test_a_date_that_is_repeated_much_later_is_not_passed_over() -> None:
    """The second 02:00 of the night follows the first 02:50, although the next local match is a year away."""
    since = datetime(2026, 10, 25, 0, 50, tzinfo=UTC)
    slot = next(found("*/20 2 25 10 *", "Europe/Prague", since, since + timedelta(days=400)))
    assert slot.astimezone(UTC) == datetime(2026, 10, 25, 1, 0, tzinfo=UTC)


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
def test_an_expression_that_is_wrong_or_never_matches_is_refused(expression: str) -> None:
    with pytest.raises(ValueError, match="mon-fri"):
        cron.cron(expression, "UTC")


@pytest.mark.parametrize("zone", ["Europe/Praha", "Europe", "", "../etc/passwd", "CEST", "Mars"])
def test_an_unknown_time_zone_is_refused(zone: str) -> None:
    with pytest.raises(ValueError, match="Europe/Prague"):
        cron.cron("0 7 * * *", zone)


def test_numbers_of_seconds_count_from_the_beginning() -> None:
    next_slot = cron.every(90, since=1000)
    assert [next_slot(after) for after in (0, 1000, 1089, 1090, 1091, 5000)] == [1090, 1090, 1090, 1180, 1180, 5050]


def test_a_slot_is_written_in_utc() -> None:
    assert cron.text_of(instant(datetime(2026, 10, 25, 0, 30, tzinfo=UTC), "slot")) == "2026-10-25T00:30:00Z"


# -- What is due -------------------------------------------------------------------------------------------------------

TEN_MINUTES = cron.every(600, since=0)


def due(
    slot: int, now: int, only_latest: bool = False, within: int | None = None, most: int = 10**6
) -> tuple[int, int]:
    """Return how many slots are due, and the next one."""
    found, following = cron.find_due(TEN_MINUTES, slot, now, only_latest=only_latest, within=within, most=most)
    assert found == [following - 600 * number for number in range(len(found), 0, -1)] or len(found) == most
    return len(found), following


def test_after_an_outage_of_a_day() -> None:
    now = 86_400 + 599
    assert due(600, now) == (144, 87_000)
    assert due(600, now, only_latest=True) == (1, 87_000)
    assert due(600, now, within=60) == (0, 87_000)
    assert due(600, now, most=100)[0] == 100


def test_a_slot_is_due_from_its_instant_until_it_is_too_late() -> None:
    assert due(600, 599, within=60) == (0, 600)
    assert due(600, 600, within=60) == (1, 1200)
    assert due(600, 660, within=60) == (1, 1200)
    assert due(600, 661, within=60) == (0, 1200)


@pytest.mark.parametrize("now", [600, 601, 1199, 1200, 10**9, 10**9 + 600, 10**12])
def test_the_latest_slot_of_a_long_outage(now: int) -> None:
    found, following = cron.find_due(TEN_MINUTES, 600, now, only_latest=True, within=None, most=100)
    assert (found, following) == ([now // 600 * 600], now // 600 * 600 + 600)
