"""Workers on queues with concurrency and rate limits."""

from __future__ import annotations

from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.wait import until
from support.workers import HandlerApp


def test_settlement_in_a_limited_queue_triggers_the_next_claim(store: rota.Store, running: Any) -> None:
    """Contract: R3."""
    worker, done = HandlerApp(store), []
    store.queue("q").enqueue_many(range(150))

    @worker.handles("q", max_running=1)
    def track(number: int) -> None:
        done.append(number)

    running(worker)
    until(lambda: len(done) == 150)
    assert done == list(range(150))


def test_next_due_includes_a_start_allowed_since_the_last_claim(manual_store: rota.Store, clock: ManualClock) -> None:
    """Contract: R2, X7."""
    queue = manual_store.queue("q", rate="100/s burst 1")
    queue.enqueue_many(range(3))
    assert queue.claim_one()
    assert queue.claim_one() is None
    clock.advance(0.02)

    engine = manual_store.session.engine.queue("q", {})
    after_claim, later = engine.next_due(20_000), engine.next_due()

    assert after_claim.due_at is not None
    assert after_claim.due_at <= after_claim.now
    # The rate has allowed it for some time, so something else held it back.
    assert later.due_at is None or later.due_at > later.now


def test_retry_can_pause_its_group(manual_store: rota.Store, clock: ManualClock) -> None:
    """Contract: R4."""
    worker, done = HandlerApp(manual_store), list[int]()

    @worker.task
    def call(number: int) -> None:
        if rota.current_job().attempts == 1 and number == 1:
            raise rota.Retry(delay=20, reason="429", pause="group")
        done.append(number)

    for number in (1, 2):
        call.using(group="ada").enqueue(number)
    call.using(group="bob").enqueue(3)
    worker.drain()
    assert done == [3]
    clock.advance(20)
    worker.drain()
    assert sorted(done) == [1, 2, 3]


def test_snooze_can_pause_its_queue(manual_store: rota.Store, clock: ManualClock) -> None:
    """Contract: R4."""
    worker, runs = HandlerApp(manual_store), []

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


def test_declared_limits_replace_stored_ones(store: rota.Store, running: Any) -> None:
    """Contract: L9."""
    store.set_limit("api", max_running=3)
    store.queue("q", max_running=7).enqueue("x")
    worker = HandlerApp(store)
    worker.handles("q", max_running=2, rate="60/m burst 9", limits=["api"])(print)

    running(worker)
    until(lambda: not store.queue("q").stats().pending)

    with pytest.raises(ValueError, match=r"max_running=2.*max_running=7"):
        store.queue("q", max_running=7).enqueue(1)
    store.queue("q", max_running=2, rate=rota.Rate(60, per=60, burst=9), limits=("api",)).enqueue(1)


def test_testing_defines_shared_limits_automatically() -> None:
    app, done = rota.App(), list[int]()
    app.queue("maps", limits=["api"])

    @app.task(queue="maps")
    def locate(number: int) -> None:
        done.append(number)

    with app.testing() as jobs:
        for number in range(3):
            locate.enqueue(number)
        assert app.drain() == 3
        jobs.store.set_limit("api", rate="1/m")
        for number in range(3):
            locate.enqueue(number)
        assert app.drain() == 1
