"""A worker that is alone in an ordered queue claims the next jobs of its groups as it acks."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

import rota
from rota.worker import exchanger, poller
from rota.worker.maintenance import reporter
from support.faults import Faults
from support.wait import FOREVER, until
from support.workers import MEMORY, HandlerApp, WorkerThread, counts, is_empty, logged

Running = Callable[..., WorkerThread]


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch, keep_waiting_jobs: None) -> None:
    """On a busy machine, the waits for a turn and for a follow-up poll would end early, and add calls."""
    monkeypatch.setattr(exchanger, "MAX_TURN_WAIT", FOREVER)
    monkeypatch.setattr(poller, "FOLLOW_UP_DELAY", FOREVER)


def start(running: Running, store: rota.Store, act: Callable[..., Any], *queues: str, **options: Any) -> WorkerThread:
    """Start a worker, and wait until it has counted its fleet."""
    app, monitoring, counted = HandlerApp(store), store.session.engine.monitoring, threading.Event()
    for name in queues or ["q"]:
        app.handles(name, **{"ordered": True, "concurrency": 10} | options)(act)

    def count_workers(*args: Any, count: Any = reporter.count_workers) -> Any:
        try:
            return count(*args)
        finally:
            counted.set()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reporter, "count_workers", count_workers)
        worker = running(app, worker_id=f"worker {len(monitoring.workers()[1])}")
        until(counted.is_set)
    return worker


def fill(store: rota.Store, count: int, groups: int = 1, queue: str = "q", **options: Any) -> rota.Queue:
    handle = store.queue(queue, ordered=True)
    handle.enqueue_many(rota.JobSpec(number, group=f"g{number % groups}", **options) for number in range(count))
    return handle


def periodic_polls(since: float) -> float:
    """Return how many polls the clock alone accounts for, which a slow machine makes more."""
    return (time.monotonic() - since) / poller.POLL_INTERVAL


def test_each_job_of_a_group_costs_one_call(store: rota.Store, running: Running) -> None:
    faults, seen = Faults(store), list[int]()
    worker = start(running, store, lambda payload: seen.append(payload) or "a result that is not kept")
    faults.calls.clear()
    started = time.monotonic()
    fill(store, 50)
    until(lambda: counts(worker.app) == {"acked": 50})

    assert seen == list(range(50))
    assert (faults.calls["exchange"], faults.calls["settle"]) == (50, 0)
    assert faults.calls["claim"] + faults.calls["poll"] <= 10 + periodic_polls(started)


@pytest.mark.parametrize("keep_done", [0, 60], ids=["exchanged", "with results"])
def test_no_claim_is_made_for_groups_that_the_worker_holds(store: rota.Store, running: Running, keep_done: int) -> None:
    faults = Faults(store)
    worker = start(running, store, lambda payload: payload)
    faults.calls.clear()
    started = time.monotonic()
    fill(store, 400, groups=40, keep_done=keep_done)
    until(lambda: counts(worker.app) == {"acked": 400})

    # Each settlement frees groups, and so earns a claim. How the jobs fall into batches depends on timing.
    assert faults.calls["claim"] <= faults.calls["settle"] + 8 + periodic_polls(started)
    assert faults.calls["poll"] <= 4 + periodic_polls(started)
    assert bool(faults.calls["exchange"]) != bool(keep_done)


@MEMORY
def test_a_fleet_does_not_exchange(store: rota.Store, running: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first worker has to notice the second without waiting for its next periodic report."""
    monkeypatch.setattr(reporter, "INTERVAL", FOREVER)
    monkeypatch.setattr(reporter, "RECOUNT_AFTER", -1)
    monkeypatch.setattr(reporter, "LISTINGS_PER_SECOND", 1e9)
    faults = Faults(store)
    for _ in range(2):
        start(running, store, lambda payload: None)

    def drains_without_exchanges() -> bool:
        faults.calls.clear()
        queue = fill(store, 200, groups=40)
        until(lambda: is_empty(queue))
        return not faults.calls["exchange"]

    until(lambda: all(drains_without_exchanges() for _ in range(5)))


def test_two_ordered_queues_and_a_plain_one_all_move(store: rota.Store, running: Running) -> None:
    """Contract: L5."""
    faults, seen = Faults(store), {name: list[int]() for name in ("a", "b")}
    worker = start(running, store, lambda job: seen[job.queue].append(job.payload) if job.group else None, *seen)
    for name in seen:
        fill(store, 30, queue=name).enqueue_many(range(30))
    until(lambda: counts(worker.app) == {"acked": 120})

    assert seen == {name: list(range(30)) for name in seen}
    assert faults.calls["exchange"] >= 50


@pytest.mark.parametrize("has_committed", [False, True])
def test_a_lost_reply_costs_the_next_job_an_attempt_at_most(
    manual_store: rota.Store, clock: Any, running: Running, caplog: pytest.LogCaptureFixture, has_committed: bool
) -> None:
    """Contract: L5."""
    engine, faults, seen = manual_store.session.engine.queue("q", {}), Faults(manual_store), list[Any]()

    def cut_off(args: tuple[Any, ...]) -> BaseException:
        faults.fails.clear()
        if has_committed:
            engine.exchange(*args)
        return rota.OutcomeUnknown("the connection broke during the commit")

    faults.fails["exchange"] = cut_off
    worker = start(running, manual_store, lambda job: seen.append((job.payload, job.attempts)))
    fill(manual_store, 3)
    until(lambda: counts(worker.app))
    if has_committed:
        assert seen == [(0, 1)]
        clock.advance(31)
    until(lambda: counts(worker.app) == {"acked": 3})

    assert seen == [(0, 1), (1, 1 + has_committed), (2, 1)]
    assert not logged(caplog, "lease_lost")


def test_a_shutdown_releases_what_an_exchange_in_flight_claims(
    store: rota.Store, running: Running, patient_shutdown: None
) -> None:
    """Contract: K6."""
    faults, seen = Faults(store), list[int]()
    worker = start(running, store, lambda payload: seen.append(payload))

    def stop_meanwhile(args: tuple[Any, ...]) -> None:
        worker.app.stop()
        until(lambda: worker.app.health().state == "stopping")

    faults.fails["exchange"] = stop_meanwhile
    queue = fill(store, 2)
    worker.join()

    assert seen == [0]
    assert [(job.payload, job.state, job.attempts, job.releases) for job in queue.jobs()] == [(1, "pending", 0, 1)]


def test_last_attempts_are_only_claimed_for_free_slots(store: rota.Store, running: Running) -> None:
    """Contract: K1."""
    faults, held = Faults(store), list[int]()
    worker = start(running, store, lambda payload: held.append(store.queue("q").stats().processing), concurrency=2)
    fill(store, 40, groups=8, max_attempts=1)
    until(lambda: counts(worker.app) == {"acked": 40})

    assert max(held) <= 2
    assert faults.calls["exchange"]


@MEMORY
def test_a_job_starts_after_the_events_of_its_predecessor(store: rota.Store, running: Running) -> None:
    acked: list[int] = []
    worker = start(running, store, lambda payload: acked.append(counts(worker.app).get("acked", 0)))
    fill(store, 20)
    until(lambda: len(acked) == 20)

    assert acked == list(range(20))
