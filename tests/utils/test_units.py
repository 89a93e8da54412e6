"""Conversion of times and validation of numbers. Contract: C1, C2, C6."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rota.utils import units

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@pytest.mark.long
@given(st.floats(-1e12, 1e12, allow_nan=False))
def test_durations_are_rounded_to_the_nearest_microsecond(value: float) -> None:
    assert (
        abs(Fraction(units.duration(value, "x")) - Fraction(value) * 10**6)
        <= Fraction(1, 2) + Fraction(abs(value)) / 2**31
    )


@pytest.mark.long
@given(st.integers(-(10**12), 10**12))
def test_whole_seconds_are_exact(value: int) -> None:
    assert units.duration(value, "x") == units.instant(value, "x") == value * 10**6
    assert units.seconds(value * 10**6) == value


@pytest.mark.long
@given(st.timedeltas(timedelta(days=-46_000_000), timedelta(days=46_000_000)))
def test_timedeltas_are_exact(value: timedelta) -> None:
    assert units.duration(value, "x") == (value.days * 86_400 + value.seconds) * 10**6 + value.microseconds


@pytest.mark.long
@given(st.datetimes(timezones=st.just(UTC)))
def test_aware_datetimes_are_exact(value: datetime) -> None:
    assert EPOCH + timedelta(microseconds=units.instant(value, "x")) == value


@pytest.mark.long
@given(st.integers(0, 4 * 10**15))
def test_microseconds_round_trip_through_float_seconds(microseconds: int) -> None:
    assert units.instant(units.seconds(microseconds), "x") == microseconds


@pytest.mark.parametrize("value", [*map(float, ("nan", "inf", "-inf")), 10**30, 1e30, -(10**30), 1e308, -1e308])
def test_non_finite_and_huge_values_are_rejected(value: float) -> None:
    for check in (units.duration, units.instant, units.positive, units.not_negative):
        with pytest.raises(ValueError, match="wait"):
            check(value, "wait")


def test_huge_integer_gets_a_readable_error() -> None:
    for check in (units.duration, units.instant, units.priority):
        with pytest.raises(ValueError, match=r"wait must .* an int with thousands of digits"):
            check(10**9999, "wait")


@pytest.mark.parametrize("value", [True, False, "5", None, b"5", Decimal(5), Fraction(1, 2), 1j, [1]])
def test_other_types_are_rejected(value: Any) -> None:
    for check in (units.duration, units.instant, units.positive, units.not_negative):
        with pytest.raises(TypeError, match="wait"):
            check(value, "wait")


def test_range_is_checked_after_rounding() -> None:
    assert units.positive(0.0000006, "x") == 1
    for tiny in (0.0000004, 5e-324, 0, -1, -0.0):
        with pytest.raises(ValueError, match="more than 0"):
            units.positive(tiny, "x")
    assert units.not_negative(-0.0000004, "x") == 0
    with pytest.raises(ValueError, match="0 seconds or more"):
        units.not_negative(-0.000001, "x")


def test_naive_datetime_is_rejected_with_a_hint() -> None:
    with pytest.raises(ValueError, match="astimezone"):
        units.instant(datetime(2024, 1, 1), "run_at")


@pytest.mark.parametrize(
    ("value", "microseconds"),
    [
        (datetime(1969, 12, 31, 23, 59, 59, 999999, tzinfo=UTC), -1),
        (datetime(1, 1, 1, tzinfo=UTC), -62135596800 * 10**6),
        (datetime(9999, 12, 31, 23, 59, 59, 999999, tzinfo=UTC), 253402300799999999),
        # West of Greenwich the end of year 9999 is beyond the range of a UTC datetime.
        (datetime(9999, 12, 31, 23, 59, 59, tzinfo=timezone(timedelta(hours=-12))), (253402300799 + 43_200) * 10**6),
    ],
)
def test_extreme_dates_are_exact(value: datetime, microseconds: int) -> None:
    assert units.instant(value, "run_at") == microseconds


@pytest.mark.parametrize(
    ("name", "wall", "first", "second"),
    [
        # Clocks go back at 3:00 (Madrid) and at 3:00 (Sydney): half past two happens twice.
        ("Europe/Madrid", datetime(2024, 10, 27, 2, 30), "2024-10-27T00:30+00:00", "2024-10-27T01:30+00:00"),
        ("Australia/Sydney", datetime(2024, 4, 7, 2, 30), "2024-04-06T15:30+00:00", "2024-04-06T16:30+00:00"),
    ],
)
def test_repeated_local_time_respects_fold(name: str, wall: datetime, first: str, second: str) -> None:
    local = wall.replace(tzinfo=ZoneInfo(name))
    earlier, later = units.instant(local.replace(fold=0), "x"), units.instant(local.replace(fold=1), "x")
    assert earlier == units.instant(datetime.fromisoformat(first), "x")
    assert later == units.instant(datetime.fromisoformat(second), "x")
    assert later - earlier == 3_600 * 10**6


@pytest.mark.parametrize(
    ("name", "wall"),
    [("Europe/Madrid", datetime(2024, 3, 31, 2, 30)), ("America/Santiago", datetime(2024, 9, 8, 0, 30))],
)
def test_skipped_local_time_matches_python(name: str, wall: datetime) -> None:
    local = wall.replace(tzinfo=ZoneInfo(name))
    offset = local.utcoffset()
    assert offset is not None
    assert units.instant(local, "x") == units.instant(wall.replace(tzinfo=UTC) - offset, "x")
    assert units.instant(local, "x") == round(local.timestamp() * 10**6)


def test_time_zone_does_not_change_the_instant() -> None:
    utc = datetime(2024, 7, 1, 12, 0, 0, 123456, tzinfo=UTC)
    zones = [
        ZoneInfo("Australia/Sydney"),
        ZoneInfo("America/Santiago"),
        ZoneInfo("Europe/Madrid"),
        timezone(timedelta(minutes=345)),
    ]
    assert {units.instant(utc.astimezone(zone), "x") for zone in zones} == {units.instant(utc, "x")}


def test_integer_and_priority_bounds() -> None:
    assert units.integer(5, "n", 1, 5) == 5
    for value in (0, 6, -(10**30)):
        with pytest.raises(ValueError, match="1 to 5"):
            units.integer(value, "n", 1, 5)
    for odd in (True, 1.0, "1", None):
        with pytest.raises(TypeError, match="n must be an int"):
            units.integer(odd, "n")  # type: ignore[arg-type]
    assert units.priority(1 - 2**31) == 1 - 2**31
    assert units.priority(2**31 - 1) == 2**31 - 1
    for beyond in (2**31, -(2**31), 2**63, 2**64):
        with pytest.raises(ValueError, match="priority"):
            units.priority(beyond)
