"""Among the live workers that declare a limit or a schedule, the last to start decides. Contract: K17, S4."""

from __future__ import annotations

import json
import random
import threading
from collections import Counter
from collections.abc import Callable
from datetime import datetime
from typing import Any

import pytest

import rota
from rota.model.rows import WorkerReport
from rota.testing import ManualClock
from rota.worker.maintenance import drift, reporter, scheduler
from support.wait import WAIT_TIMEOUT, until
from support.workers import ANY_ENGINE, MEMORY, WorkerThread, logged

TICK = 6
# Each fires every minute, so that a change from one to another must neither lose nor repeat a run.
CRONS = ["* * * * *", "0-59 * * * *", "* 0-23 * * *", "* * 1-31 * *"]
OPERATOR = 3


class Fleet:
    """Workers of numbered releases. Each declares its own cron expression and `max_running`."""

    def __init__(
        self, store: rota.Store, clock: ManualClock, running: Callable[..., WorkerThread], patch: pytest.MonkeyPatch
    ) -> None:
        self.store, self.clock, self.running = store, clock, running
        self.workers: dict[WorkerThread, str] = {}
        self.fire_times: list[float] = []
        self.muted: set[str] = set()
        """The workers whose reports do not arrive."""
        self._reports: Counter[threading.Thread] = Counter()
        report = store.session.engine.monitoring.report

        def count(sent: WorkerReport) -> dict[str, int]:
            samples = {} if sent.worker_id in self.muted else report(sent)
            self._reports[threading.current_thread()] += 1
            return samples

        patch.setattr(store.session.engine.monitoring, "report", count)
        patch.setattr(reporter, "INTERVAL", 0.005)
        patch.setattr(scheduler.Scheduler, "min_interval", 0.001)

    def app(self, release: int | None) -> rota.App:
        """Return a release's app. That of `None` declares nothing, as another app on the store might."""
        app = rota.App(self.store)

        @app.task(name="bill")
        def bill() -> None:
            self.fire_times.append(datetime.fromisoformat(rota.current_job().headers["rota-fire-time"]).timestamp())

        if release is not None:
            app.queue("default", max_running=10 + release)
            app.schedule(CRONS[release], bill.item(), missed="all")
        return app

    def start(self, release: int | None, worker_id: str | None = None, *, wait: float = 1) -> WorkerThread:
        self.clock.advance(wait)
        worker = self.running(self.app(release), worker_id=worker_id)
        self.workers[worker] = worker.app.health().worker_id
        if release is not None:
            self.expect(release, ticks=0)
        self._wait_for_reports()
        return worker

    def stop(self, worker: WorkerThread) -> None:
        del self.workers[worker]
        worker.stop()

    def crash(self, worker: WorkerThread) -> None:
        worker_id = self.workers[worker]
        self.muted.add(worker_id)
        self.stop(worker)
        self.muted.remove(worker_id)

    def tick(self, times: int = 1) -> None:
        for _ in range(times):
            self.clock.advance(TICK)
            self._wait_for_reports()

    def in_force(self) -> tuple[int | None, int]:
        schedule, limit = self.store.schedules.get("bill"), self.store.queue().options()["max_running"]
        return schedule and CRONS.index(schedule.when), (limit or 0) - 10

    def expect(self, release: int, ticks: int = 3) -> None:
        """Wait for a release's values, and see that they stay."""
        until(lambda: self.in_force() == (release, release) or self.tick(min(ticks, 1)))
        for _ in range(ticks):
            self.tick()
            assert self.in_force() == (release, release)

    def _wait_for_reports(self) -> None:
        before = self._reports.copy()
        until(lambda: sum(count >= 2 for count in (self._reports.copy() - before).values()) >= len(self.workers))


@pytest.fixture
def fleet(manual_store: rota.Store, clock: ManualClock, running: Any, monkeypatch: pytest.MonkeyPatch) -> Fleet:
    return Fleet(manual_store, clock, running, monkeypatch)


@ANY_ENGINE
def test_new_values_return_when_a_restarted_old_worker_stops(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "rota")
    fleet.start(1)
    fleet.start(None)
    old = fleet.start(0)
    fleet.tick(3)
    fleet.expect(0)
    caplog.clear()

    fleet.stop(old)

    fleet.expect(1)
    assert [record.schedule for record in until(lambda: logged(caplog, "schedule_restored"))] == ["bill"]
    assert (11, 10) in {(record.new, record.old) for record in logged(caplog, "queue_limit_restored")}


@MEMORY
@pytest.mark.parametrize("fleet_seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 6))])
def test_random_fleets_settle_on_the_last_to_start_and_miss_no_run(fleet: Fleet, fleet_seed: int) -> None:
    rng, began_at = random.Random(fleet_seed), fleet.clock.now()
    releases = {fleet.start(0): 0}  # It stays, so that some worker always fires the schedule.
    expected, free_ids = 0, []
    for _ in range(10):
        action, others = rng.choice(["start"] * 3 + ["stop", "crash", "burst", "operator"]), list(releases)[1:]
        release = rng.choice([0, 1, 2, None])
        if action == "operator":
            fleet.store.configure("default", max_running=10 + OPERATOR)
            fleet.store.schedules.put("bill", CRONS[OPERATOR], rota.JobSpec({}, name="bill"), missed="all")
            expected = OPERATOR
        elif action == "burst":
            fleet.clock.advance(1)
            fleet.app(release).run(burst=True, signals=False)
        elif action == "start":
            releases[fleet.start(release, free_ids.pop() if free_ids else None)] = release
        elif others:
            del releases[worker := rng.choice(others)]
            free_ids.append(fleet.workers[worker])
            getattr(fleet, action)(worker)
        if expected != OPERATOR or (action in ("start", "burst") and release is not None):
            expected = [each for each in releases.values() if each is not None][-1]
        fleet.tick()
        fleet.expect(expected, ticks=2)

    minutes = list(range(int(began_at + 1) // 60 * 60 + 60, int(fleet.clock.now()) + 1, 60))
    until(lambda: len(fleet.fire_times) >= len(minutes))
    assert sorted(fleet.fire_times) == minutes


@MEMORY
@pytest.mark.parametrize(("ids", "wait", "winner"), [("ab", 0, 0), ("ba", 0, 1), ("aa", 1, 0)])
def test_equal_start_times_or_ids_have_one_winner(fleet: Fleet, ids: str, wait: int, winner: int) -> None:
    fleet.start(1, ids[0])
    fleet.clock.advance(wait)
    fleet.workers[fleet.running(fleet.app(0), worker_id=ids[1])] = ids[1]
    until(lambda: len({worker.id for worker in fleet.store.workers()}) == len(set(ids)))
    until(lambda: fleet.store.schedules.get("bill").when == CRONS[0])

    until(lambda: fleet.tick(4) or fleet.in_force() == (winner, winner))
    for _ in range(5):
        fleet.tick()
        assert fleet.store.schedules.get("bill").when == CRONS[winner]


@MEMORY
def test_a_worker_that_the_others_take_for_lost_does_not_fight_back(fleet: Fleet) -> None:
    fleet.start(0)
    fleet.start(1, "new")

    fleet.muted.add("new")
    fleet.expect(0, ticks=4)

    fleet.muted.clear()
    fleet.expect(1)


@MEMORY
def test_a_limit_that_an_older_worker_restores_after_data_loss_is_overruled(fleet: Fleet) -> None:
    fleet.start(0)
    fleet.start(1, "new")
    engine = fleet.store.session.engine
    registered_at = engine.monitoring.registered_at
    fleet.muted.add("new")
    with pytest.MonkeyPatch.context() as patch:
        known = registered_at("new")  # That worker is slower to reconnect, and so to notice the loss.
        patch.setattr(engine.monitoring, "registered_at", lambda id: known if id == "new" else registered_at(id))
        fleet.expect(0)
        engine.transfer.clear()
        until(lambda: fleet.in_force() == (0, 0))

    fleet.muted.clear()
    fleet.expect(1)


@MEMORY
def test_a_drain_is_overruled_and_an_operators_pause_and_deletion_stay(fleet: Fleet) -> None:
    schedules = fleet.store.schedules
    fleet.start(1)
    schedules.pause("bill")

    fleet.app(0).drain()
    fleet.expect(1)
    assert schedules.get("bill").paused

    fleet.app(0).drain()
    schedules.delete("bill")
    fleet.tick(4)
    assert schedules.get("bill") is None


@MEMORY
def test_a_limit_that_is_stored_in_the_middle_of_a_check_is_overruled(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet.start(1)
    notes = type(fleet.store.session.engine.notes)
    between, is_checking, has_drained = notes.between, threading.Event(), threading.Event()

    def read_late(*arguments: Any) -> Any:
        if not is_checking.is_set():
            is_checking.set()
            has_drained.wait(WAIT_TIMEOUT)
        return between(*arguments)

    fleet.tick()
    monkeypatch.setattr(notes, "between", read_late)
    until(is_checking.is_set)
    fleet.app(0).drain()
    assert fleet.in_force()[1] == 0
    has_drained.set()

    fleet.expect(1)


@MEMORY
@pytest.mark.parametrize(("about", "postpones"), [({}, True), ({"celery_node": "celery@web"}, False)])
def test_a_later_worker_of_the_previous_release_may_declare_any_schedule(
    fleet: Fleet, about: dict[str, str], postpones: bool
) -> None:
    fleet.start(1)
    fleet.clock.advance(1)
    report = WorkerReport("previous", json.dumps({"queues": [], "limits": {}} | about), [], [])
    fleet.store.session.engine.monitoring.report(report)
    fleet.app(0).drain()

    def is_restored() -> bool:
        if not postpones:
            fleet.store.session.engine.monitoring.report(report)
        fleet.tick()
        return fleet.in_force()[0] == 1

    assert not postpones or not any(is_restored() for _ in range(5))
    until(is_restored)


@MEMORY
def test_any_of_many_schedules_is_restored_and_the_report_stays_small(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    def app(*steps: str) -> rota.App:
        app = rota.App(fleet.store)
        task = app.task(name="export")(lambda steps: None)
        for number in range(60):
            app.schedule("0 0 29 2 *", task.item(list(steps) if number == 59 else []), name=f"tenant-{number:040}")
        return app

    def steps() -> list[str] | None:
        schedule = fleet.store.schedules.get(f"tenant-{59:040}")
        return schedule and schedule.item.payload["steps"]

    monkeypatch.setattr(drift, "READS_PER_CHECK", 4)
    fleet.workers[fleet.running(app("copy", "delete"), worker_id="new")] = "new"
    until(steps)
    app("delete", "copy").drain()

    until(lambda: fleet.tick() or steps() == ["copy", "delete"])
    (row,) = fleet.store.session.engine.monitoring.workers()[1]
    assert len(json.loads(row.about)["schedules"]) == 4 * 60


@MEMORY
def test_a_worker_that_could_not_store_its_schedule_does_not_decide_it(fleet: Fleet) -> None:
    def app(value: str) -> rota.App:
        app = rota.App(fleet.store)
        app.schedule("0 0 29 2 *", app.task(name="export")(lambda value: None).item(value), name="export")
        return app

    def value() -> str | None:
        schedule = fleet.store.schedules.get("export")
        return schedule and schedule.item.payload["value"]

    fleet.workers[fleet.running(app("first"), worker_id="first")] = "first"
    until(value)
    (broken := app("broken")).on_enqueue(lambda job: 1 / 0)
    fleet.workers[fleet.running(broken, worker_id="second")] = "second"
    until(lambda: len(fleet.store.workers()) == 2)
    app("gone").drain()

    until(lambda: fleet.tick() or value() == "first")


@MEMORY
def test_checking_many_schedules_takes_few_reads(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    app, table, calls = rota.App(fleet.store), fleet.store.session.engine.schedules, Counter[str]()
    task = app.task(name="export")(lambda: None)
    for number in range(250):
        app.schedule("0 0 29 2 *", task.item(), name=f"tenant-{number}")
    fleet.workers[fleet.running(app, worker_id="new")] = "new"
    until(lambda: len(table.page(250, None)) == 250)

    def count(name: str) -> None:
        method = getattr(table, name)
        monkeypatch.setattr(table, name, lambda *arguments: calls.update([name]) or method(*arguments))

    count("read")
    count("page")
    until(lambda: fleet.tick() or calls["page"] >= 5 or calls["read"] >= 100)

    assert calls["read"] <= 2 * calls["page"]
