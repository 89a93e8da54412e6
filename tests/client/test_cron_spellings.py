"""Other spellings of a schedule are stored in the form that every worker reads. Contract: S1."""

from __future__ import annotations

from datetime import timedelta, timezone
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import rota

ITEM = rota.JobSpec("digest", queue="mail")


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        ("@annually", "@yearly"),
        ("@midnight", "@daily"),
        ("0 9 * * fri-sun", "0 9 * * fri-7"),
        ("0 9 * * TUE,Fri-SUN/2", "0 9 * * TUE,Fri-7/2"),
        ("0 9 * * 6-0", "0 9 * * 6-7"),
        ("0 9 * * sun-sun", "0 9 * * sun-sun"),
        ("0  9 * * sun-tue", "0  9 * * sun-tue"),
    ],
)
def test_expression(store: Any, given: str, stored: str) -> None:
    store.schedules.put("digest", given, ITEM)

    assert store.schedules.get("digest").when == stored


def test_zone(store: Any) -> None:
    store.schedules.put("digest", "@daily", ITEM, tz=ZoneInfo("Europe/Prague"))
    assert store.schedules.get("digest").tz == "Europe/Prague"

    with pytest.raises(TypeError, match="tz must be the name of a time zone"):
        store.schedules.put("digest", "@daily", ITEM, tz=timezone(timedelta(hours=1)))


def test_declared_schedule(caplog: pytest.LogCaptureFixture) -> None:
    app = rota.App("memory://")
    app.schedule("@midnight", app.task(lambda: None, name="digest").item(), tz=ZoneInfo("Europe/Prague"))
    app.run(burst=True)

    schedule = app.store.schedules.get("digest")
    assert (schedule.when, schedule.tz) == ("@daily", "Europe/Prague")
    assert not caplog.records
