"""Workers on queues with limits and rates."""

from __future__ import annotations

import time
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from rota.worker.queues import WorkedQueue

from .running import ANY_ENGINE, Worker, until


def test_a_worker_goes_on_at_once_when_a_job_of_a_full_queue_has_ended(store: rota.Store, running: Any) -> None:
    """If it only looked again now and then, this would take more than a minute. Contract: R3."""
    worker, done = Worker(store), []
    store.queue("line").enqueue_many(range(150))

    @worker.handles("line", max_running=1)
    def note(number: int) -> None:
        done.append(number)

    running(worker)
    until(lambda: len(done) == 150)
    assert done == list(range(150))


@ANY_ENGINE
def test_a_queue_that_waits_for_its_rate_costs_no_more_than_an_empty_one(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Apart from one claim for each job that the rate allows. Contract: R3, X8."""
    looks = dict.fromkeys(("rated", "empty"), 0)
    claim = WorkedQueue.claim

    def count(queue: WorkedQueue, n: int) -> Any:
        deliveries = claim(queue, n)
        looks[queue.name] += not deliveries
        return deliveries

    monkeypatch.setattr(WorkedQueue, "claim", count)
    worker, started = Worker(store), []
    store.queue("rated").enqueue_many(range(100))

    @worker.handles("rated", rate="10/s")
    def note(number: int) -> None:
        started.append(number)

    worker.handles("empty")(print)
    began = time.monotonic()
    running(worker)
    until(lambda: len(started) >= 30)

    # An empty queue is looked at twice a second, and a few times when the worker starts.
    found = dict(looks)
    assert max(found.values()) <= 2 * (time.monotonic() - began) + 4, found


def test_a_job_is_found_that_a_rate_allows_just_after_a_claim(manual_store: rota.Store, clock: ManualClock) -> None:
    """A worker that saw nothing to wait for would sleep for half a second after each job. Contract: R2, X7."""
    queue = manual_store.queue("line", rate="100/s")
    queue.enqueue_many(range(3))
    assert queue.claim_one()
    assert queue.claim_one() is None
    clock.advance(0.02)

    engine = manual_store.session.engine.queue("line", {})
    after_claim, later = engine.next_due(20_000), engine.next_due()

    assert after_claim.due_at is not None
    assert after_claim.due_at <= after_claim.now
    # The rate has allowed it for some time, so something else held it back.
    assert later.due_at is None or later.due_at > later.now


def test_a_retried_task_can_pause_its_group(manual_store: rota.Store, clock: ManualClock) -> None:
    """Contract: R4."""
    worker, done = Worker(manual_store), list[int]()

    @worker.task
    def call(number: int) -> None:
        if rota.current_job().attempts == 1 and number == 1:
            raise rota.Retry(20, "429", pause="group")
        done.append(number)

    for number in (1, 2):
        call.using(group="ada").enqueue(number)
    call.using(group="bob").enqueue(3)
    worker.drain()
    assert done == [3]
    clock.advance(20)
    worker.drain()
    assert sorted(done) == [1, 2, 3]


def test_a_snoozed_task_can_pause_its_queue(manual_store: rota.Store, clock: ManualClock) -> None:
    """Contract: R4."""
    worker, runs = Worker(manual_store), []

    @worker.task
    def call() -> None:
        runs.append(rota.current_job().attempts)
        if len(runs) == 1:
            raise rota.Snooze(20, pause="queue")

    for _ in range(2):
        call.enqueue()
    assert worker.drain() == 1
    clock.advance(20)
    assert worker.drain() == 2
    assert runs == [1, 1, 1]


def test_an_app_names_the_limits_of_its_queues(store: rota.Store, running: Any) -> None:
    """The worker stores them, also if another program has stored others. Contract: L9."""
    store.limit("api", max_running=3)
    store.queue("line", max_running=7).enqueue("x")
    worker = Worker(store)
    worker.handles("line", max_running=2, rate="60/m burst 9", limits=["api"])(print)

    running(worker)
    until(lambda: not store.queue("line").stats().pending)

    with pytest.raises(ValueError, match=r"max_running=2.*max_running=7"):
        store.queue("line", max_running=7).enqueue(1)
    store.queue("line", max_running=2, rate=rota.Rate(60, per=60, burst=9), limits=("api",)).enqueue(1)


def test_a_test_need_not_define_the_limits_of_an_app() -> None:
    app, done = rota.App(), list[int]()
    app.queue("maps", limits=["api"])

    @app.task(queue="maps")
    def locate(number: int) -> None:
        done.append(number)

    with app.testing() as jobs:
        for number in range(3):
            locate.enqueue(number)
        assert app.drain() == 3
        jobs.store.limit("api", rate="1/m")
        for number in range(3):
            locate.enqueue(number)
        assert app.drain() == 1
