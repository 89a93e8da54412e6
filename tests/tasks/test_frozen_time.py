"""Tasks, results and steps work during and after a freeze, whatever was imported first. Contract: P6."""

from pathlib import Path

import pytest

from support.workers import run_script

TASKS = """
import datetime as dt
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, datetime
from pathlib import Path
from typing import Annotated

import rota

app = rota.App("memory://")


@dataclass
class Booking:
    days: Sequence[date]
    created: datetime | None
    prices: dict[date, int]
    receipt: Path


def read_clock() -> dt.datetime:
    return dt.datetime.now(dt.UTC)


@app.task
def remind(at: Annotated[datetime, "UTC"], booking: Booking, either: date | dt.datetime, untyped) -> list[datetime]:
    job = rota.current_job()
    job.emit(booking.days[0])
    assert all(type(value).__module__ == "datetime" for value in (at, either, untyped, *booking.prices))
    return [at, either, untyped, job.step("now", read_clock)]


def check():
    now, today = datetime.now(dt.UTC), date.today()
    with app.testing(eager=True, raises=True):
        result = remind.enqueue(now, Booking([today], now, {today: 1}, Path("a")), now, now)
        *values, stepped = result.get(wait=0)
        assert values == [now] * 3 and stepped.year == now.year
        assert [entry.value for entry in result.stream()] == [today]
"""
SCRIPT = """
import importlib, sys
from freezegun import freeze_time

if sys.argv[1] == "pydantic":
    import pydantic
    pydantic.TypeAdapter(int)
if sys.argv[1] != "nothing":
    import tasks
with freeze_time("2030-01-31"):
    import tasks
    tasks.check()
tasks.check()
importlib.reload(tasks).check()
importlib.reload(tasks)
with freeze_time("2031-01-31"):
    tasks.check()
"""


@pytest.mark.long
@pytest.mark.parametrize("imported_first", ["nothing", "tasks", "pydantic"])
@pytest.mark.parametrize("header", ["", "from __future__ import annotations"])
def test_dates_are_stored_during_and_after_a_freeze(tmp_path: Path, imported_first: str, header: str) -> None:
    (tmp_path / "tasks.py").write_text(header + TASKS)

    process = run_script(tmp_path, SCRIPT, imported_first)

    assert process.returncode == 0, process.stderr
