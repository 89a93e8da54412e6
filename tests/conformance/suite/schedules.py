"""Cron and interval schedules."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import rota
from conformance.suite.fixtures import TIMEOUT, claimed, drain
from rota import JobSpec
from rota.testing.clock import ManualClock

Tick = Callable[[], int]
MAIL = JobSpec("digest", queue="mail")
DAY = 86_400
PRAGUE = ZoneInfo("Europe/Prague")


def fire_times_of(queue: Any) -> list[str]:
    """Claim all jobs and return their fire times."""
    return [job.headers["rota-fire-time"] for job in queue.claim_batch("worker", 10_000)]


# Fire times


def test_schedule_enqueues_one_job_at_each_fire_time(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """Contract: S1, S3."""
    store.schedules.put("digest", 60, MAIL)
    clock.set(1059.999999)
    tick()
    assert claimed(queue) == []

    clock.set(1060)
    tick()
    tick()
    (job,) = queue.claim_batch("worker", 10)
    assert (job.payload, job.headers) == ("digest", {"rota-fire-time": "1970-01-01T00:17:40Z"})
    assert store.schedules.get("digest").next_at == 1120


def test_workers_that_race_enqueue_each_fire_time_once(
    store: Any, queue: Any, clock: ManualClock, rota_url: str, in_thread: Any
) -> None:
    """Contract: S1."""
    for number in range(5):
        store.schedules.put(f"s{number}", 60, JobSpec(number, queue="mail"), missed="all")
    workers = [rota.App(rota.open(rota_url, clock=clock)) for _ in range(4)]
    for minutes in range(3, 31, 3):
        clock.set(1000 + 60 * minutes)
        for future in [in_thread(worker.drain) for worker in workers]:
            future.result(TIMEOUT)
        workers[0].drain()
    for worker in workers:
        worker.store.close()

    jobs = queue.claim_batch("worker", 1000)
    assert len({(job.payload, job.headers["rota-fire-time"]) for job in jobs}) == len(jobs) == 5 * 30


@pytest.mark.parametrize(
    ("options", "jobs"),
    [({}, 1), ({"missed": "all"}, 144), ({"within": 60}, 0), ({"missed": "all", "within": 3600}, 6)],
)
def test_missed_runs_follow_the_catch_up_policy(
    store: Any, queue: Any, clock: ManualClock, tick: Tick, options: Any, jobs: int
) -> None:
    """Contract: S2."""
    store.schedules.put("report", "*/10 * * * *", MAIL, **options)
    clock.set(1200 + DAY - 1)
    tick()

    fire_times = fire_times_of(queue)
    assert len(fire_times) == jobs
    assert fire_times == sorted(fire_times)
    assert not fire_times or fire_times[-1] == "1970-01-02T00:10:00Z"


def test_run_later_than_within_is_skipped(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """Contract: S2."""
    for name, late in (("a", 60), ("b", 59.999999)):
        store.schedules.put(name, 600, JobSpec(name, queue="mail"), within=late)
    clock.set(1660)
    tick()
    assert claimed(queue) == ["a"]


def test_schedules_recover_from_a_clock_years_ahead(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """Contract: S1, C9."""
    store.schedules.put("daily", "0 1 * * *", JobSpec("daily", queue="mail"))
    store.schedules.put("old", 60, JobSpec("old", queue="mail"))
    clock.set(1000 + 3000 * DAY)
    store.schedules.put("new", 60, JobSpec("new", queue="mail"))
    tick()
    assert sorted(drain(queue)) == ["daily", "old"]

    clock.set(3500)
    tick()
    clock.set(3600)
    tick()
    assert sorted(drain(queue)) == ["daily", "new", "old"]


def test_small_clock_correction_repeats_no_run(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """Contract: S1, C9."""
    store.schedules.put("digest", 600, MAIL)
    for now, jobs in ((4600, 1), (1600, 0), (4599, 0), (5200, 1)):
        clock.set(now)
        tick()
        assert len(drain(queue)) == jobs


@pytest.mark.parametrize(
    ("day", "night", "hours"),
    [("2026-03-29", "2026-03-29T01:00:00Z", 23), ("2026-10-25", "2026-10-25T00:30:00Z", 25)],
)
def test_daylight_saving_transitions(
    store: Any, queue: Any, clock: ManualClock, tick: Tick, day: str, night: str, hours: int
) -> None:
    """Daily schedules fire once, and hourly ones follow real time. Contract: S3, S5."""
    midnight = datetime.fromisoformat(day).replace(tzinfo=PRAGUE)
    clock.set(midnight - timedelta(minutes=1))
    store.schedules.put("daily", "30 2 * * *", MAIL, tz="Europe/Prague")
    store.schedules.put("hourly", "0 * * * *", JobSpec("hour", queue="hours"), tz="Europe/Prague")
    end = (midnight + timedelta(days=1)).timestamp()
    while clock.now() + 1800 < end:
        clock.advance(1800)
        tick()

    assert fire_times_of(queue) == [night]
    assert len(fire_times_of(store.queue("hours"))) == hours


def test_intervals_are_anchored_to_the_first_put(store: Any, clock: ManualClock) -> None:
    """Contract: S3."""
    store.schedules.put("poll", 90, MAIL)
    clock.advance(100)
    store.schedules.put("poll", timedelta(seconds=60), MAIL)
    assert store.schedules.next("poll", 3) == [1120, 1180, 1240]
    assert store.schedules.get("poll").next_at == 1090  # The run that was due is still owed.


def test_fire_times_stop_after_year_9999(store: Any, clock: ManualClock) -> None:
    """Contract: S3."""
    clock.set(datetime(9997, 7, 1, tzinfo=UTC))
    store.schedules.put("report", "@yearly", MAIL)
    assert store.schedules.next("report", 10_000) == [
        datetime(year, 1, 1, tzinfo=UTC).timestamp() for year in (9998, 9999)
    ]


def test_retried_job_keeps_its_fire_time(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """Contract: S3."""
    store.schedules.put("digest", 60, JobSpec("x", queue="mail", headers={"lang": "cs"}))
    clock.set(1065)
    tick()
    queue.claim_one().retry(delay=0)
    assert queue.claim_one().headers == {"lang": "cs", "rota-fire-time": "1970-01-01T00:17:40Z"}


def test_manual_clock_drives_schedules_across_years(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """Contract: S5."""
    clock.set(datetime(2026, 1, 1, tzinfo=UTC))
    store.schedules.put("bill", "0 6 1 * *", MAIL, missed="all")
    store.schedules.put("yearly", "@yearly", JobSpec("x", queue="years"))
    for year in (2027, 2028, 2029, 2030):
        clock.set(datetime(year, 1, 2, tzinfo=UTC))
        tick()
    assert len(fire_times_of(queue)) == 49
    assert fire_times_of(store.queue("years")) == [f"{year}-01-01T00:00:00Z" for year in (2027, 2028, 2029, 2030)]


# Definitions


def test_scheduled_job_uses_the_options_of_its_spec(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """Contract: S3, Q1."""
    options: dict[str, Any] = {
        "group": "g",
        "name": "n",
        "priority": 3,
        "max_attempts": 7,
        "keep_done": 9,
        "unique_key": "k",
    }
    store.schedules.put("full", 60, JobSpec({"a": [1]}, queue="mail", delay=5, **options))
    clock.set(1060)
    tick()
    (record,) = queue.jobs()
    assert (record.payload, record.run_at) == ({"a": [1]}, 1065)
    assert {name: getattr(record, name) for name in options} == options


def test_put_is_idempotent(store: Any, clock: ManualClock) -> None:
    """It does not undo a pause. Contract: S4."""
    store.schedules.put("digest", "0 7 * * *", MAIL)
    assert store.schedules.pause("digest", reason="holidays")
    before = store.schedules.get("digest")

    clock.advance(DAY)
    store.schedules.put("digest", "0 7 * * *", MAIL)
    assert store.schedules.get("digest") == before
    assert (before.paused, before.reason) == (True, "holidays")


def test_updated_definition_applies_immediately(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """An overdue run still fires, with the new job. Contract: S4."""
    store.schedules.put("digest", 60, JobSpec("old", queue="mail"))
    clock.set(1070)
    store.schedules.put("digest", 60, JobSpec("new", queue="mail"))
    tick()
    assert claimed(queue) == ["new"]

    clock.set(1130)
    store.schedules.put("digest", "0 * * * *", MAIL)
    tick()
    assert claimed(queue) == [MAIL.payload]
    assert store.schedules.get("digest").next_at == 3600


def test_declared_schedule_needs_a_worker_that_declares_it(
    queue: Any, clock: ManualClock, rota_url: str, tick: Tick
) -> None:
    """It keeps firing during a rolling deployment, until the last old worker stops. Contract: S4."""
    with rota.open(rota_url, clock=clock) as store:
        old = rota.App(store)
        old.schedule(60, MAIL, name="digest")
        old.drain()
        for now, worker, jobs in ((1060, tick, 0), (1061, old.drain, 1), (1120, old.drain, 1), (1240, tick, 0)):
            clock.set(now)
            worker()
            assert len(drain(queue)) == jobs
        schedule = store.schedules.get("digest")
        assert schedule is not None
        assert schedule.declared

        # A schedule created with put() stays until it is deleted.
        store.schedules.put("digest", 60, MAIL)
        tick()
        assert len(drain(queue)) == 1


def test_schedules_are_listed_by_name(store: Any) -> None:
    """Contract: S4."""
    for name in "cab":
        store.schedules.put(name, "@daily", JobSpec(name, queue="mail"), tz="Europe/Prague", missed="all", jitter=30)
    assert [schedule.name for schedule in store.schedules.list()] == ["a", "b", "c"]
    assert [schedule.name for schedule in store.schedules.list(limit=1, after="a")] == ["b"]

    schedule = store.schedules.get("a")
    assert (schedule.when, schedule.tz, schedule.missed, schedule.jitter) == ("@daily", "Europe/Prague", "all", 30)
    assert (schedule.item.payload, schedule.item.queue, schedule.next_at) == ("a", "mail", DAY - 3600)
    assert store.schedules.get("d") is None


def test_invalid_schedule_is_rejected(store: Any) -> None:
    """Contract: S6, C6."""
    invalid: list[tuple[Any, dict[str, Any], type[Exception]]] = [
        ("0 0 31 2 *", {}, ValueError),
        ("0 0 7 * * *", {}, ValueError),
        ("0 7 * * *", {"tz": "Europe/Praha"}, ValueError),
        ("0 7 * * *", {"missed": "some"}, ValueError),
        ("0 7 * * *", {"within": -1}, ValueError),
        ("0 7 * * *", {"within": 0}, ValueError),
        (0, {}, ValueError),
        (0.5, {}, ValueError),
        (60, {"tz": "Europe/Prague"}, ValueError),
        (True, {}, TypeError),
        (None, {}, TypeError),
    ]
    for when, options, error in invalid:
        with pytest.raises(error):
            store.schedules.put("invalid", when, MAIL, **options)
    assert store.schedules.list() == []


@pytest.mark.parametrize("item", ["x", JobSpec("x", run_at=5)])
def test_schedule_requires_a_spec_without_run_at(store: Any, item: Any) -> None:
    """Contract: S6."""
    with pytest.raises((TypeError, ValueError), match=r"JobSpec|run_at"):
        store.schedules.put("invalid", 60, item)


# Administration


def test_runs_missed_while_paused_are_skipped(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """Contract: S6."""
    schedules = store.schedules
    schedules.put("digest", 60, MAIL, missed="all")
    assert schedules.pause("digest")
    assert not schedules.pause("digest")
    clock.set(1190)
    tick()
    assert schedules.resume("digest")
    assert not schedules.resume("digest")
    tick()
    assert claimed(queue) == []

    clock.set(1240)
    tick()
    assert fire_times_of(queue) == ["1970-01-01T00:20:40Z"]


@pytest.mark.parametrize(
    ("missed", "fire_times"), [("all", ["17:40", "18:40", "21:40", "23:40", "24:40"]), ("latest", ["24:40"])]
)
def test_runs_due_before_a_pause_fire_after_resume(
    store: Any, queue: Any, clock: ManualClock, tick: Tick, missed: Any, fire_times: list[str]
) -> None:
    """Contract: S1, S6."""
    schedules = store.schedules
    schedules.put("digest", 60, JobSpec("old", queue="mail"), missed=missed)
    for paused_at, resumed_at in ((1120, 1299), (1300, 1419), (1420, 1430)):
        clock.set(paused_at)
        assert schedules.pause("digest")
        clock.set(resumed_at)
        assert schedules.resume("digest")
    schedules.put("digest", 60, MAIL, missed=missed)
    before = schedules.get("digest")
    schedules.put("digest", 60, MAIL, missed=missed)
    assert schedules.get("digest") == before
    clock.set(1480)
    tick()
    jobs = queue.claim_batch("worker", 10)
    assert [job.headers["rota-fire-time"] for job in jobs] == [
        f"1970-01-01T00:{fire_time}Z" for fire_time in fire_times
    ]
    assert {job.payload for job in jobs} == {"digest"}
    assert schedules.get("digest").next_at == 1540


@pytest.mark.parametrize(
    ("resumed_at", "fire_times"), [(1119.999999, ["17:40", "18:40"]), (1120, ["17:40"]), (1120.000001, ["17:40"])]
)
def test_run_due_exactly_at_the_resume_is_skipped(
    store: Any, queue: Any, clock: ManualClock, tick: Tick, resumed_at: float, fire_times: list[str]
) -> None:
    """The run of 1060 (17:40) is overdue at the pause, and the next is due at 1120 (18:40). Contract: S6."""
    store.schedules.put("digest", 60, MAIL, missed="all")
    clock.set(1070)
    store.schedules.pause("digest")
    clock.set(resumed_at)
    store.schedules.resume("digest")
    clock.set(1130)
    tick()
    assert fire_times_of(queue) == [f"1970-01-01T00:{fire_time}Z" for fire_time in fire_times]


def test_run_now_does_not_advance_the_schedule(store: Any, queue: Any, clock: ManualClock) -> None:
    """It works while paused. Contract: S6."""
    store.schedules.put("digest", 60, MAIL)
    store.schedules.pause("digest")
    clock.set(1030)
    assert store.schedules.run_now("digest") == queue.jobs()[0].id == store.schedules.get("digest").last_job
    assert fire_times_of(queue) == ["1970-01-01T00:17:10Z"]
    assert store.schedules.get("digest").next_at == 1060


@pytest.mark.parametrize("until", [None, "start"])
def test_schedule_keeps_unique_until(store: Any, queue: Any, until: Any) -> None:
    """Contract: S6, Q15."""
    store.schedules.put("sync", 60, JobSpec("x", queue="mail", unique_key="sync", unique_until=until))
    assert store.schedules.get("sync").item.unique_until == until
    job = store.schedules.run_now("sync")

    assert queue.claim_one()
    assert queue.find_key("sync") == (None if until else job)


def test_scheduled_job_is_deduplicated_by_its_unique_key(
    store: Any, queue: Any, clock: ManualClock, tick: Tick
) -> None:
    """Contract: S6, Q15."""
    job = queue.enqueue("by hand", unique_key="sync")
    store.schedules.put("sync", 60, JobSpec("x", queue="mail", unique_key="sync"))
    assert store.schedules.run_now("sync") == job
    clock.set(1060)
    tick()
    assert store.schedules.get("sync").last_job == job
    assert claimed(queue) == ["by hand"]


def test_overlap_skip_waits_for_the_previous_job(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """Contract: S6."""
    store.schedules.put("sync", 60, MAIL, overlap="skip", missed="all")
    for now in (1060, 1120):
        clock.set(now)
        tick()
    job = queue.claim_one()
    clock.set(1180)
    tick()
    assert queue.claim_one() is None

    assert job.ack()
    tick()
    assert queue.claim_one() is None
    clock.set(1240)
    tick()
    assert fire_times_of(queue) == ["1970-01-01T00:20:40Z"]


@pytest.mark.parametrize("ending", ["done", "kept", "dead", "cancelled"])
def test_run_now_skips_until_the_previous_job_has_finished(
    store: Any, queue: Any, clock: ManualClock, ending: str
) -> None:
    """Contract: S6."""
    schedules = store.schedules
    schedules.put("sync", 60, JobSpec("x", queue="mail", keep_done=DAY if ending == "kept" else 0), overlap="skip")
    first = schedules.run_now("sync")
    assert schedules.run_now("sync") == first
    assert queue.claim_one("crashed", visibility=1)
    clock.advance(2)
    assert schedules.run_now("sync") == first
    job = queue.claim_one()
    assert schedules.run_now("sync") == first
    assert job.retry("timed out", delay=DAY)
    assert schedules.run_now("sync") == first

    assert queue.run_now(first)
    (job,) = queue.claim_batch("worker", 10)
    match ending:
        case "done" | "kept":
            assert job.ack()
        case "dead":
            assert job.fail("gave up")
        case "cancelled":
            assert queue.cancel(first)

    assert schedules.run_now("sync") == queue.claim_one().id != first


@pytest.mark.parametrize("overlap", ["skip", "allow"])
def test_manual_and_regular_runs_follow_one_overlap_rule(
    store: Any, queue: Any, clock: ManualClock, tick: Tick, overlap: str
) -> None:
    """Random operations, checked against a count of the unfinished jobs. Contract: S6."""
    store.schedules.put("sync", 60, JobSpec("x", queue="mail", max_attempts=100), overlap=overlap)
    unfinished, running = 0, []
    for step in random.Random(0).choices(["run", "fire", "claim", "retry", "ack", "purge"], k=60):
        match step:
            case "run":
                assert store.schedules.run_now("sync") == max(job.id for job in queue.jobs())
            case "fire":
                clock.advance(60)
                tick()
            case "claim":
                running += queue.claim_batch("worker", 1, visibility=DAY)
            case "retry" if running:
                assert running.pop().retry("timed out", delay=90)
            case "ack" if running:
                assert running.pop().ack()
                unfinished -= 1
            case "purge":
                queue.purge("pending")
                unfinished = len(running)
        if step in ("run", "fire") and (overlap == "allow" or not unfinished):
            unfinished += 1
        assert len(queue.jobs()) == unfinished


def test_concurrent_manual_runs_enqueue_one_job(store: Any, queue: Any, in_thread: Any) -> None:
    """Contract: S6."""
    store.schedules.put("sync", 60, MAIL, overlap="skip")
    start = threading.Barrier(4, timeout=TIMEOUT)

    def run() -> int:
        start.wait()
        return store.schedules.run_now("sync")

    for _ in range(10):
        calls = [in_thread(run) for _ in range(start.parties)]
        ids = {call.result(TIMEOUT) for call in calls}
        (job,) = queue.claim_batch("worker", 10)
        assert ids == {job.id}
        assert job.ack()


def test_unfinished_job_holds_back_no_other_change_to_its_schedule(store: Any) -> None:
    """Contract: S4, S6."""
    schedules = store.schedules
    schedules.put("sync", 60, MAIL, overlap="skip")
    schedules.run_now("sync")

    schedules.put("sync", 90, MAIL, overlap="skip")
    schedules.pause("sync")
    assert (schedules.get("sync").when, schedules.get("sync").paused) == (90, True)
    schedules.delete("sync")
    assert schedules.list() == []


@pytest.mark.parametrize("is_manual", [False, True])
@pytest.mark.parametrize(("lease", "is_skipped"), [(None, False), (59.999999, False), (60, True), (60.000001, True)])
def test_overlap_skip_counts_an_expired_job_while_its_lease_is_valid(
    store: Any, queue: Any, clock: ManualClock, tick: Tick, lease: float | None, is_skipped: bool, is_manual: bool
) -> None:
    """Contract: S6."""
    store.schedules.put("sync", 60, JobSpec("digest", queue="mail", expires=50), overlap="skip")
    clock.set(1060)
    tick()
    assert lease is None or queue.claim_one(visibility=lease)
    clock.set(1120)
    assert queue.claim_one() is None  # The engine may set the expired job aside.

    if is_manual:
        store.schedules.run_now("sync")
    else:
        tick()

    assert claimed(queue) == ([] if is_skipped else ["digest"])


def test_jitter_delays_the_job_but_not_its_fire_time(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """Contract: S6."""
    store.schedules.put("poll", 60, MAIL, jitter=30, missed="all")
    clock.set(1000 + 60 * 50)
    tick()
    records = queue.jobs(limit=100)
    delays = {record.run_at - clock.now() for record in records}
    assert len(records) == 50
    assert len(delays) > 10
    assert 0 <= min(delays) <= max(delays) <= 30
    assert records[0].headers == {"rota-fire-time": "1970-01-01T00:17:40Z"}


def test_deleted_schedule_enqueues_nothing_more(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """Its jobs stay. Contract: S4."""
    store.schedules.put("digest", 60, MAIL)
    clock.set(1060)
    tick()
    assert store.schedules.delete("digest")
    assert not store.schedules.delete("digest")
    clock.set(1120)
    tick()
    assert drain(queue) == ["digest"]


def test_calls_for_an_unknown_schedule_change_nothing(store: Any) -> None:
    """Contract: S6."""
    schedules = store.schedules
    assert not schedules.pause("x")
    assert not schedules.resume("x")
    assert schedules.run_now("x") is None
    assert schedules.next("x", 3) == []


# Transactions


def test_schedule_changes_are_transactional(store: Any, queue: Any, clock: ManualClock, tick: Tick) -> None:
    """Contract: S4, X1."""
    with store.transaction() as tx:
        store.schedules.put("bill", 60, MAIL, tx=tx)
        tx.rollback()
    assert store.schedules.list() == []

    with store.transaction() as tx:
        store.schedules.put("bill", 60, JobSpec("old", queue="mail"), tx=tx)
        store.schedules.put("bill", 60, MAIL, tx=tx)
        store.schedules.run_now("bill", tx=tx)
    assert claimed(queue) == ["digest"]
    clock.set(1060)
    tick()
    assert claimed(queue) == ["digest"]

    with store.transaction() as tx:
        assert store.schedules.delete("bill", tx=tx)
        assert not store.schedules.delete("bill", tx=tx)
        store.schedules.put("bill", 90, MAIL, tx=tx)
    assert store.schedules.get("bill").when == 90


def test_run_now_skips_in_a_transaction(store: Any, queue: Any) -> None:
    """Contract: S6, X1."""
    store.schedules.put("sync", 60, MAIL, overlap="skip")
    first = store.schedules.run_now("sync")
    with store.transaction() as tx:
        assert store.schedules.run_now("sync", tx=tx) == first
    assert claimed(queue) == ["digest"]


def test_savepoint_rollback_restores_schedules(store: Any) -> None:
    """Contract: S4, X1."""
    store.schedules.put("bill", 60, MAIL)
    with store.transaction() as tx:
        store.schedules.pause("bill", reason="outer", tx=tx)
        with suppress(ZeroDivisionError), tx.savepoint():
            store.schedules.delete("bill", tx=tx)
            raise ZeroDivisionError
    assert store.schedules.get("bill").reason == "outer"


def test_schedule_cannot_bypass_the_open_transaction(store: Any) -> None:
    """Contract: X1."""
    with store.transaction(), pytest.raises(rota.TransactionError):
        store.schedules.put("bill", 60, MAIL)


def test_schedule_in_a_transport_needs_a_group(store: Any) -> None:
    """Contract: S1."""
    store.transport("events").publish("a", "first")

    with pytest.raises(ValueError, match="'events' is a transport"):
        store.schedules.put("daily", 60, JobSpec("x", queue="events"))
    assert store.schedules.list() == []

    with store.transaction() as tx:
        store.schedules.put("daily", 60, JobSpec("x", queue="events", group="a"), tx=tx)
    assert store.schedules.get("daily") is not None
