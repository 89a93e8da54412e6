"""The runs that are due when a schedule's expression changes."""

from __future__ import annotations

from typing import Any

import pytest

import rota

HOUR = 3600
DAY = 24 * HOUR


@pytest.fixture
def runs(app: rota.App, jobs: Any) -> list[str]:
    """The times of day at which the task `bill` was due. The clock starts one second after midnight."""
    times: list[str] = []

    @app.task
    def bill() -> None:
        times.append(rota.current_job().headers["rota-fire-time"][11:16])

    jobs.clock.advance(DAY - jobs.clock.now() % DAY + 1)
    return times


def put(app: rota.App, when: str, **options: Any) -> None:
    app.store.schedules.put("bill", when, app.by_name("bill").item(), **options)


@pytest.mark.parametrize(
    "options", [{}, {"missed": "all"}, {"missed": "all", "overlap": "skip"}, {"within": 600}], ids=str
)
def test_a_new_expression_keeps_the_due_run(app: rota.App, jobs: Any, runs: list[str], options: Any) -> None:
    put(app, "0 6 * * *", **options)
    jobs.clock.advance(6 * HOUR + 60)

    put(app, "0 5 * * *", **options)
    app.drain()
    assert runs == ["06:00"]

    jobs.clock.advance(23 * HOUR)
    app.drain()
    assert runs == ["06:00", "05:00"]


@pytest.mark.parametrize(("options", "expected"), [({}, 2), ({"overlap": "skip"}, 1), ({"within": 60}, 0)], ids=str)
def test_a_more_frequent_expression_invents_no_runs(
    app: rota.App, jobs: Any, runs: list[str], options: Any, expected: int
) -> None:
    put(app, "0 6 * * *", missed="all", **options)
    jobs.clock.advance(2 * DAY + 300)

    put(app, "*/15 * * * *", missed="all", **options)
    for _ in range(2):
        app.drain()

    assert runs == ["06:00"] * expected


@pytest.mark.parametrize("in_transaction", [False, True])
def test_more_runs_are_owed_than_one_commit_holds(
    app: rota.App, jobs: Any, runs: list[str], in_transaction: bool
) -> None:
    put(app, "* * * * *", missed="all", overlap="skip")
    app.store.schedules.run_now("bill")  # An unfinished job must not hold back the change.
    jobs.clock.advance(210 * 60)

    if in_transaction:
        with app.store.transaction() as tx:
            put(app, "0 6 * * *", missed="all", tx=tx)
    else:
        put(app, "0 6 * * *", missed="all")

    times = [job.headers["rota-fire-time"][11:16] for job in jobs.records()]
    assert times == [f"{minute // 60:02}:{minute % 60:02}" for minute in range(211)]
    assert [schedule.when for schedule in app.store.schedules.list()] == ["0 6 * * *"]


def test_a_paused_schedule_keeps_the_run_that_was_due_before_the_pause(
    app: rota.App, jobs: Any, runs: list[str]
) -> None:
    put(app, "0 6 * * *", missed="all")
    jobs.clock.advance(7 * HOUR)
    app.store.schedules.pause("bill")
    jobs.clock.advance(DAY)

    put(app, "*/15 * * * *", missed="all")
    assert app.drain() == 0
    app.store.schedules.resume("bill")
    app.drain()

    assert runs == ["06:00"]
