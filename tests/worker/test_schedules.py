"""Running workers enqueue the jobs of schedules."""

from __future__ import annotations

import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from rota.worker import chores, scheduling
from rota.worker.scheduling import Scheduler
from support.wait import PATIENCE, until

from .running import Running, Worker, worker_threads

# Seconds. When the clock moves so far, the claims of running jobs stay valid.
EVERY = 5


def make_worker(store: rota.Store, done: list[str], name: str = "digest", *, declares: bool = True) -> Worker:
    worker = Worker(store)

    @worker.task
    def digest() -> None:
        done.append(rota.current_job().headers["rota-slot"])

    if declares:
        worker.schedule(EVERY, digest.item(), name=name, missed="all")
    return worker


def test_a_running_worker_follows_the_clock(
    manual_store: rota.Store, clock: ManualClock, running: Callable[..., Running]
) -> None:
    done: list[str] = []
    running(make_worker(manual_store, done))
    until(lambda: manual_store.schedules.get("digest"))
    for count in range(1, 4):
        clock.advance(EVERY)
        until(lambda count=count: len(done) == count)
    assert done == sorted(set(done))


def test_a_worker_notices_a_schedule_that_is_put_while_it_runs(
    manual_store: rota.Store, clock: ManualClock, running: Callable[..., Running]
) -> None:
    done: list[str] = []
    running(make_worker(manual_store, done, declares=False))
    manual_store.schedules.put("new", EVERY, rota.JobSpec({}, name="digest"))
    clock.advance(EVERY)
    until(lambda: len(done) == 1)


def test_an_old_schedule_goes_on_during_a_deployment_and_ends_with_the_old_worker(
    manual_store: rota.Store, clock: ManualClock, running: Callable[..., Running]
) -> None:
    """Contract: S4."""
    done: list[str] = []
    old = running(make_worker(manual_store, done, "old"))
    until(lambda: manual_store.schedules.get("old"))
    new = running(make_worker(manual_store, done, "new"))
    until(lambda: manual_store.schedules.get("new"))
    clock.advance(EVERY)
    until(lambda: len(done) == 2)

    old.stop()
    clock.advance(EVERY)
    until(lambda: len(done) == 3)
    new.stop()
    assert (manual_store.schedules.get("old").next_at, manual_store.schedules.get("new").next_at) == (  # type: ignore[union-attr]
        clock.now(),
        clock.now() + EVERY,
    )


# SQLite has one writer, which waits for the whole transaction.
@pytest.mark.parametrize("engine", ["memory", "postgresql"], indirect=True)
def test_schedules_that_a_transaction_has_locked_delay_no_other(
    manual_store: rota.Store, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if the worker does not read all of them at once."""
    monkeypatch.setattr(scheduling, "_PAGE", 2)
    for name in "abcde":
        manual_store.schedules.put(name, EVERY, rota.JobSpec(name))
    worker = rota.App(manual_store)
    clock.advance(EVERY)
    with manual_store.transaction() as tx, ThreadPoolExecutor() as threads:
        for name in "abc":
            manual_store.schedules.pause(name, tx=tx)
        threads.submit(worker.drain).result(PATIENCE)
    assert [job.payload for job in manual_store.queue("default").jobs()] == ["d", "e"]


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_a_worker_that_makes_up_for_years_can_be_stopped(
    manual_store: rota.Store, clock: ManualClock, running: Callable[..., Running]
) -> None:
    worker = make_worker(manual_store, [], declares=False)
    manual_store.schedules.put("all", 1, rota.JobSpec({}, queue="other"), missed="all")
    clock.advance(300_000_000)
    run = running(worker)
    until(lambda: manual_store.queue("other").peek(1))
    run.stop()
    until(lambda: not worker_threads())


@pytest.mark.parametrize("engine", ["memory", "postgresql"], indirect=True)
def test_a_schedule_whose_key_a_transaction_has_taken_delays_no_other(
    manual_store: rota.Store, clock: ManualClock
) -> None:
    for name in ("a", "b"):
        manual_store.schedules.put(name, EVERY, rota.JobSpec(name, unique_key=name))
    worker = rota.App(manual_store)
    clock.advance(EVERY)
    with manual_store.transaction() as tx, ThreadPoolExecutor() as threads:
        manual_store.queue("default").enqueue("other", unique_key="a", tx=tx)
        threads.submit(worker.drain).result(PATIENCE)
        tx.rollback()
    assert [job.payload for job in manual_store.queue("default").jobs()] == ["b"]


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_a_worker_that_has_looked_at_the_clock_long_ago_repeats_no_slot(
    manual_store: rota.Store, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Contract: S1."""
    manual_store.schedules.put("a", EVERY, rota.JobSpec("a"))
    stored = type(manual_store.session.engine.schedules)
    read_page = stored.page

    def page(*arguments: Any) -> Any:
        monkeypatch.undo()
        clock.advance(100_000)
        rota.App(manual_store).drain()
        return read_page(*arguments)

    monkeypatch.setattr(stored, "page", page)
    rota.App(manual_store).drain()
    assert len(manual_store.queue("default").jobs()) == 1


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_a_schedule_of_a_newer_version_delays_no_other(manual_store: rota.Store, clock: ManualClock) -> None:
    """After a new version was rolled back, for example."""
    schedules, stored = manual_store.schedules, manual_store.session.engine.schedules
    for name in ("a", "b"):
        schedules.put(name, EVERY, rota.JobSpec(name))
    _, row = stored.read("a")
    assert row is not None
    newer = row._replace(definition=json.dumps(json.loads(row.definition) | {"skip_holidays": True}))
    assert stored.replace("a", row, newer, ()) is not None
    worker = rota.App(manual_store)
    clock.advance(EVERY)
    worker.drain()
    assert [job.payload for job in manual_store.queue("default").jobs()] == ["b"]
    with pytest.raises(ValueError, match="'a' was stored by another version of Rota"):
        schedules.run_now("a")

    schedules.put("a", EVERY, rota.JobSpec("a"))
    worker.drain()
    assert [job.payload for job in manual_store.queue("default").jobs()] == ["b", "a"]


def test_schedules_go_on_after_an_outage_and_while_other_chores_fail(
    manual_store: rota.Store, clock: ManualClock, running: Callable[..., Running], monkeypatch: pytest.MonkeyPatch
) -> None:
    upcoming, failures = Scheduler.run, iter(range(3))

    def fail(*_: object) -> float:
        raise rota.EngineUnavailable("not now")

    monkeypatch.setattr(Scheduler, "run", lambda self: fail() if next(failures, None) is not None else upcoming(self))
    monkeypatch.setattr(chores, "look_at_batches", fail)
    done: list[str] = []
    running(make_worker(manual_store, done))
    until(lambda: manual_store.schedules.get("digest"))
    clock.advance(EVERY)
    until(lambda: len(done) == 1)
