"""Schedules that an app declares: `app.schedule`."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

import rota
from rota.testing import ManualClock

DAY = 86_400
RUNS: list[str] = []


@pytest.fixture
def app(url: str) -> Iterator[rota.App]:
    RUNS.clear()
    app = rota.App(url)

    @app.task
    def digest(team: str = "everybody") -> None:
        RUNS.append(team)

    app.schedule("0 7 * * *", digest.item(), tz="Europe/Prague")
    app.schedule("0 9 * * *", digest.item("managers"), name="digest-managers")
    yield app
    app.close()


def test_drain_fires_due_schedules(app: rota.App, url: str) -> None:
    with app.testing(url) as jobs:
        jobs.clock.set(datetime(2026, 12, 24, 6, 59, tzinfo=ZoneInfo("Europe/Prague")))
        assert app.drain() == 0
        jobs.clock.advance(60)
        assert (app.drain_one(), app.drain_one()) == (True, False)
        jobs.clock.advance(DAY)
        assert asyncio.run(app.adrain()) == 2
    assert RUNS == ["everybody", "everybody", "managers"] or RUNS == ["everybody", "managers", "everybody"]


def test_a_schedule_has_the_options_of_its_task(url: str) -> None:
    """For both declared and dynamic schedules."""
    app = rota.App(url)

    @app.task(max_attempts=math.inf, backoff=7)
    def digest(team: str = "everybody") -> None: ...

    app.schedule("@daily", digest.item())
    with app.testing(url) as jobs:
        app.drain()
        jobs.store.schedules.put("ada", "@daily", digest.item("ada"))
        for name in ("digest", "ada"):
            jobs.store.schedules.run_now(name)
        records = jobs.records()
    assert [record.payload for record in records] == [{}, {"team": "ada"}]
    assert {(record.name, record.max_attempts, record.backoff) for record in records} == {("digest", None, 7)}


def test_jitter_does_not_shorten_expiry(app: rota.App) -> None:
    @app.task
    def poll() -> None: ...

    app.schedule(60, poll.using(expires=5).item(), jitter=30, missed="all")
    with app.testing() as jobs:
        app.drain()
        jobs.clock.advance(600)
        # This drain runs those that are ready at once.
        app.drain()
        waiting = jobs.records("pending")
        assert len(waiting) > 5
        assert all(job.expires_at == pytest.approx(job.run_at + 5, abs=1e-3) for job in waiting)


def test_schedule_names_must_be_unique(app: rota.App) -> None:
    other = rota.JobSpec("x", name="digest")
    with pytest.raises(ValueError, match=r"two schedules are named 'digest'.*name="):
        app.schedule("@daily", other)


@pytest.mark.parametrize("is_in_library", [False, True])
def test_a_renamed_task_must_name_its_schedule(url: str, is_in_library: bool) -> None:
    """Contract: S4."""
    clock, runs = ManualClock(), []
    with rota.open(url, clock=clock) as store:
        old, new = rota.App(store), rota.App(store)
        owner = rota.App() if is_in_library else new
        if is_in_library:
            new.include(owner)
        old.schedule(DAY, old.task(name="bill")(lambda: runs.append("old")).item())
        old.drain()
        task = owner.task(name="bill_customers", aliases=["retired", "bill"])(lambda: runs.append("new"))

        for app in (new, owner):
            for item in (task.item(), task.using(priority=1).item(), new.by_name("bill_customers").item()):
                with pytest.raises(
                    ValueError, match=r"'bill_customers' has aliases.* name= that `rota schedules --url URL`"
                ):
                    app.schedule(DAY, item)
        (listed,) = store.schedules.list()
        owner.schedule(DAY, task.item(), name=listed.name)
        new.drain()
        clock.advance(DAY)
        new.drain()
        old.drain()

        assert runs == ["new"]


@pytest.mark.parametrize("start", [rota.App.drain, lambda app: app.run(burst=True)], ids=["drain", "run"])
def test_a_schedule_must_be_named_even_if_its_renamed_task_comes_later(start: Callable[[rota.App], object]) -> None:
    """Contract: S4."""
    app, library = rota.App("memory://"), rota.App()
    app.schedule(DAY, library.task(name="new", aliases=["old"])(lambda: None).item())
    app.include(library)

    with pytest.raises(ValueError, match="'new' has aliases"):
        start(app)
    assert app.store.schedules.list() == []


def test_a_schedule_that_a_rename_leaves_alone_needs_no_name(app: rota.App) -> None:
    app.task(name="new", aliases=["old"])(lambda: RUNS.append("new"))
    app.schedule(60, app.by_name("old").item())

    with app.testing() as jobs:
        app.drain()
        jobs.clock.advance(60)
        app.drain()

    assert RUNS.count("new") == 1


def test_a_declaration_may_be_repeated() -> None:
    """A module reload may also change it."""
    app = rota.App()

    def run(module: str, minutes: int) -> None:
        exec(f"app.schedule({60 * minutes}, item)", {"__name__": module, "app": app, "item": rota.JobSpec("x")})

    for minutes in (1, 1, 2):
        run("shop", minutes)
    (schedule,) = app._registry.schedules()
    assert schedule.when == 120
    with pytest.raises(ValueError, match="two schedules"):
        run("other", 3)


def test_schedules_of_an_included_app_run(url: str) -> None:
    library, app = rota.App(), rota.App(url)
    RUNS.clear()

    @library.task
    def clean() -> None:
        RUNS.append("clean")

    library.schedule(60, clean.item())
    app.include(library)
    with app.testing(url) as jobs:
        app.drain()
        jobs.clock.advance(60)
        assert app.drain() == 1


@pytest.mark.parametrize(
    ("when", "item"), [("0 0 31 2 *", rota.JobSpec("x")), ("0 7 * * *", "x"), (60, rota.JobSpec("x", run_at=5))]
)
def test_invalid_schedules_are_rejected_at_declaration(when: str, item: rota.JobSpec) -> None:
    with pytest.raises((TypeError, ValueError)):
        rota.App().schedule(when, item)
