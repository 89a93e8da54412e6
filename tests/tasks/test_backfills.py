"""Running a schedule for past fire times. Contract: S7."""

from datetime import UTC, date, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

import rota

DAY = timedelta(days=1)
NOW = datetime(2026, 4, 10, 12, tzinfo=UTC)
BERLIN = ZoneInfo("Europe/Berlin")


@pytest.fixture
def runs():
    return []


@pytest.fixture
def report(app, jobs, runs):
    jobs.clock.set(NOW)

    @app.task(max_attempts=1, keep_dead=100 * DAY)
    def report() -> None:
        runs.append(rota.current_job().scheduled_at("Europe/Berlin"))
        if runs[-1] == datetime(2026, 1, 1, tzinfo=UTC):
            raise KeyError

    return report


def test_each_local_day_runs_once_across_a_clock_change_and_before_the_schedule_existed(app, report, runs):
    schedules = app.store.schedules
    schedules.put("daily", "30 0 * * *", report.item(), tz=BERLIN)
    start = datetime(2026, 3, 28, 0, 30, tzinfo=BERLIN)
    ids = schedules.backfill("daily", start, start + 3 * DAY, priority=-1)

    assert [app.store.get_job(job_id).priority for job_id in ids] == [-1] * 3
    app.drain()
    assert [run.date() for run in runs] == [date(2026, 3, day) for day in (28, 29, 30)]
    assert [run.utcoffset().seconds // 3600 for run in runs] == [1, 1, 2]


def test_an_interval_extends_backwards_and_future_times_are_left_out(app, report, runs):
    app.store.schedules.put("often", timedelta(hours=5), report.item())
    app.store.schedules.backfill("often", NOW - timedelta(hours=11), NOW + DAY)
    app.drain()

    assert runs == [NOW - timedelta(hours=hours) for hours in (10, 5)]


def test_a_late_regular_run_reads_its_fire_time_and_other_jobs_have_none(app, jobs, report, runs):
    app.store.schedules.put("daily", "0 0 * * *", report.item())
    jobs.clock.advance(DAY)
    app.drain()
    report.enqueue()
    app.drain()

    assert runs == [datetime(2026, 4, 11, tzinfo=UTC), None]
    assert rota.current_job().scheduled_at("UTC") is None


def test_a_repeat_adds_only_what_is_missing_for_thirty_days(app, jobs, report):
    schedules, start = app.store.schedules, datetime(2026, 1, 1, tzinfo=UTC)
    schedules.put("daily", "0 0 * * *", report.item())
    schedules.pause("daily")
    _dead, _done, cancelled = schedules.backfill("daily", start, start + 3 * DAY)
    app.store.queue("default").cancel(cancelled)
    app.drain(raises=False)

    assert len(schedules.backfill("daily", start, start + 4 * DAY)) == 2
    assert len(schedules.backfill("daily", start, start + 2 * DAY, key="again")) == 2
    app.drain(raises=False)
    jobs.clock.advance(30 * DAY - timedelta(microseconds=1))
    assert schedules.backfill("daily", start + DAY, start + 2 * DAY) == []
    jobs.clock.advance(timedelta(microseconds=1))
    assert len(schedules.backfill("daily", start + DAY, start + 2 * DAY)) == 1


def test_runs_do_not_expire_while_they_wait_their_turn(app, jobs, report, runs):
    app.store.schedules.put("daily", "0 0 * * *", report.using(expires=30).item())
    app.store.schedules.backfill("daily", NOW - 2 * DAY, NOW)
    jobs.clock.advance(60)
    app.drain()

    assert len(runs) == 2


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_run_that_is_still_due_is_not_repeated(app, jobs, report, is_paused):
    app.store.schedules.put("daily", "0 0 * * *", report.item())
    jobs.clock.advance(DAY)
    if is_paused:
        app.store.schedules.pause("daily")

    with pytest.raises(ValueError, match=r"at 2026-04-11T00:00:00.* is still due"):
        app.store.schedules.backfill("daily", NOW - DAY, NOW + DAY)
    assert len(app.store.schedules.backfill("daily", NOW - DAY, datetime(2026, 4, 11, tzinfo=UTC))) == 1


@pytest.mark.parametrize("has_key", [False, True])
def test_runs_that_must_not_overlap_need_consent(app, report, has_key):
    item = report.using(unique_key="report").item() if has_key else report.item()
    app.store.schedules.put("daily", "0 0 * * *", item, overlap="allow" if has_key else "skip")

    with pytest.raises(ValueError, match="allow_overlap=True"):
        app.store.schedules.backfill("daily", NOW - 2 * DAY, NOW)
    assert len(app.store.schedules.backfill("daily", NOW - 2 * DAY, NOW, allow_overlap=True)) == 2


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"name": "typo"}, "no schedule 'typo'"),
        ({"start": NOW}, "is empty"),
        ({"start": datetime(2026, 1, 1)}, "start"),
        ({"start": date(2026, 1, 1)}, "start"),
        ({"start": NOW - timedelta(minutes=10_001)}, "more than 10,000 runs"),
        ({"key": 5}, "key"),
        ({"priority": "low"}, "priority"),
    ],
)
def test_bad_input_enqueues_nothing(app, jobs, report, arguments, message):
    app.store.schedules.put("often", 60, report.item())

    with pytest.raises((TypeError, ValueError), match=message):
        app.store.schedules.backfill(**{"name": "often", "start": NOW - DAY, "end": NOW} | arguments)
    assert jobs.records() == []


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
def test_a_range_can_have_ten_thousand_runs(app, report):
    app.store.schedules.put("often", 60, report.item())

    assert len(app.store.schedules.backfill("often", NOW - timedelta(minutes=10_000), NOW)) == 10_000


def test_a_backfill_commits_with_its_transaction(app, jobs, report):
    app.store.schedules.put("hourly", "0 * * * *", report.item())
    with app.store.transaction() as tx:
        app.store.schedules.backfill("hourly", NOW - 5 * DAY, NOW, tx=tx)
        tx.rollback()
    assert jobs.records() == []

    with app.store.transaction() as tx:
        ids = app.store.schedules.backfill("hourly", NOW - 5 * DAY, NOW, tx=tx)
    assert [record.id for record in jobs.records()] == ids
    assert len(ids) == 120
