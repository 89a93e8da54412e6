"""`run_for` lets a test's time pass as a worker would see it. Contract: S5."""

import asyncio
from datetime import timedelta

import pytest

import rota

HOUR, DAY = 3600, 86_400


def test_every_retry_runs_at_its_own_time(app, jobs):
    start, times = jobs.clock.now(), []

    @app.task(max_attempts=100, backoff=lambda attempt, error: 6 * HOUR)
    def flaky() -> None:
        times.append(jobs.clock.now() - start)
        raise ConnectionError

    flaky.enqueue()

    assert jobs.run_for(timedelta(days=1)) == 5
    assert times == [hours * HOUR for hours in (0, 6, 12, 18, 24)]
    assert jobs.clock.now() == start + DAY


def test_schedules_sleeps_rates_and_timed_pauses_all_take_their_time(app, jobs):
    start, events = jobs.clock.now(), []
    app.queue("slow", rate="1/h")

    def note(name: str) -> None:
        events.append((round(jobs.clock.now() - start), name))

    @app.task
    def nap() -> None:
        rota.current_job().sleep("nap", 100)
        note("nap")

    limited, paused = app.task(note, name="limited", queue="slow"), app.task(note, name="paused", queue="held")
    app.store.schedules.put("tick", 1500, app.task(note, name="tick").item("tick"))
    app.store.queue("held").pause(until=start + 200)
    nap.enqueue(), limited.enqueue("first"), limited.enqueue("second"), paused.enqueue("paused")
    jobs.run_for(HOUR)

    assert events == [(0, "first"), (100, "nap"), (200, "paused"), (1500, "tick"), (3000, "tick"), (HOUR, "second")]


def test_an_error_stops_the_clock_only_on_request(app, jobs):
    start = jobs.clock.now()
    app.task(lambda: 1 / 0, name="broken").using(delay=60).enqueue()

    with pytest.raises(ZeroDivisionError):
        jobs.run_for(DAY, raises=True)

    assert jobs.clock.now() == start + 60


def test_the_async_version_runs_tasks_on_the_callers_loop(app, jobs):
    loops = []

    @app.task(max_attempts=3)
    async def flaky() -> None:
        loops.append(asyncio.get_running_loop())
        raise ConnectionError

    async def main():
        await flaky.aenqueue()
        assert await jobs.arun_for(DAY) == 3
        assert set(loops) == {asyncio.get_running_loop()}

    asyncio.run(main())


def test_time_cannot_run_backwards(app):
    with app.testing() as jobs, pytest.raises(ValueError, match="seconds"):
        jobs.run_for(-1)
