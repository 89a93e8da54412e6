"""A transaction sees its own writes, so a series of calls has the same results inside one as outside."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import Any

import pytest

import rota
from rota.model.checkpoints import PARENT_HEADER
from rota.model.rows import Settlement
from rota.testing.clock import ManualClock
from support.checkpoints import save_checkpoint

CHILD = {"headers": {PARENT_HEADER: "1"}, "max_attempts": 2}


class KeyedJob:
    """A job with a unique key, in a queue of its own, and the calls that can be made on the job or its key.

    A signal makes the job count as a workflow, which a cancellation asks to stop instead of deleting it.
    """

    def __init__(self, store: Any, clock: ManualClock, queue_name: str, options: dict[str, Any]) -> None:
        self.store, self.clock, self.queue = store, clock, store.queue(queue_name, visibility=10, max_attempts=1)
        self.id = self.queue.enqueue("first", unique_key="k", **options)
        self.lease: Any = None

    def call(self, name: str, tx: Any = None) -> Any:
        queue = self.queue
        if name == "claim":
            self.lease = queue.claim_one() or self.lease
            return None
        calls: dict[str, Callable[[], Any]] = {
            "advance": lambda: self.clock.advance(11),
            "enqueue": lambda: self._enqueue("return", tx),
            "replace": lambda: self._enqueue("replace", tx),
            "signal": lambda: queue.signal(self.id, "go", 1, tx=tx),
            "cancel": lambda: queue.request_cancel(self.id, tx=tx),
            "delete": lambda: queue.request_cancel(self.id, force=True, tx=tx),
            "ack": lambda: self.lease.ack(tx=tx),
            "fail": lambda: self.lease.fail(tx=tx),
            "retry": lambda: self.lease.retry(delay=0, tx=tx),
            "release": lambda: self.lease.release(tx=tx),
            "heartbeat": lambda: self.lease.heartbeat(15, tx=tx),
        }
        try:
            return calls[name]()
        except rota.LeaseLost:
            return False

    def _enqueue(self, on_conflict: str, tx: Any) -> str:
        try:
            job_id = self.queue.enqueue(on_conflict, unique_key="k", on_conflict=on_conflict, unique_for=0, tx=tx)
        except rota.DuplicateJob:
            return "refused"
        return "same job" if job_id == self.id else "another job"

    def play(self, before: Sequence[str], calls: Sequence[str], *, in_transaction: bool) -> dict[str, Any]:
        """Return the results of `calls`, and what they leave behind."""
        for name in before:
            self.call(name)
        with self.store.transaction() if in_transaction else nullcontext() as tx:
            results = [self.call(name, tx) for name in calls]
        holder = self.queue.find_key("k")
        return {
            "results": results,
            "jobs": [(job.payload, job.state, job.attempts, job.id == holder) for job in self.queue.jobs()],
            "checkpoints": {row.name: row.value for row in self.queue.context.engine.checkpoints([self.id])},
        }


@pytest.mark.parametrize(
    ("options", "before", "calls", "last_result"),
    [
        # An approval of the old payload must not apply to a new one.
        ({}, "", "signal replace", "refused"),
        ({}, "claim", "signal release replace", "refused"),
        # A cancel request refunds the last attempt, but only once.
        ({}, "claim signal cancel", "retry enqueue", "refused"),
        ({}, "claim signal", "cancel retry enqueue", "refused"),
        ({}, "signal cancel claim", "cancel retry enqueue", "another job"),
        # A child without steps is spared only while it runs, and then takes no signals.
        (CHILD, "claim", "retry cancel cancel", False),
        (CHILD, "claim", "heartbeat advance cancel ack", True),
        (CHILD, "claim", "cancel signal", False),
        # A job that is being cancelled holds its key until it finishes.
        ({}, "claim signal", "cancel ack enqueue", "another job"),
        ({"unique_for": 60}, "claim signal", "cancel ack enqueue", "same job"),
        ({}, "signal cancel claim advance", "cancel enqueue", "another job"),
        # A dead workflow is redriven by its first request, and takes its key back if that is free.
        ({}, "claim signal", "fail cancel", True),
        ({}, "claim signal", "cancel fail cancel", False),
        ({}, "claim signal", "fail cancel enqueue", "refused"),
        ({}, "claim signal", "fail enqueue cancel enqueue", "another job"),
        ({}, "claim signal fail enqueue claim", "ack cancel enqueue", "refused"),
        # A key is free once its job cannot run again.
        ({}, "claim advance", "signal enqueue", "another job"),
        ({}, "claim", "heartbeat advance enqueue", "same job"),
        ({"expires": 5}, "", "replace advance enqueue", "same job"),
        ({"expires": 5, "unique_for": 60}, "claim heartbeat advance", "release replace", "refused"),
    ],
)
def test_transaction_sees_its_own_writes(
    store: Any, clock: ManualClock, options: dict[str, Any], before: str, calls: str, last_result: object
) -> None:
    """Contract: X1, Q15, F11, F16."""
    inside = KeyedJob(store, clock, "inside", options).play(before.split(), calls.split(), in_transaction=True)
    outside = KeyedJob(store, clock, "outside", options).play(before.split(), calls.split(), in_transaction=False)

    assert inside["results"][-1] == last_result
    assert inside == outside


def test_random_calls_have_the_same_results_in_a_transaction(
    sync_store: rota.Store, clock: ManualClock, seed: str
) -> None:
    """Contract: X1, Q15, F11, F16."""
    rng = random.Random(seed)
    names = ["enqueue", "replace", "signal", "cancel"] * 2
    names += ["advance", "delete", "ack", "fail", "retry", "release", "heartbeat"]
    with rota.open("memory://?codec=json", clock=clock) as oracle:
        for number in range(30):
            options = rng.choice([{}, CHILD]) | rng.choice([{}, {"expires": 5}]) | rng.choice([{}, {"unique_for": 20}])
            before, calls = ["claim", *rng.choices([*names, "claim"], k=2)], rng.choices(names, k=6)

            inside = KeyedJob(sync_store, clock, str(number), options).play(before, calls, in_transaction=True)
            outside = KeyedJob(oracle, clock, str(number), options).play(before, calls, in_transaction=False)

            assert inside == outside, (options, before, calls)


@pytest.mark.parametrize("max_attempts", [1, 2])
def test_transaction_sees_its_own_checkpoint(sync_store: rota.Store, clock: ManualClock, max_attempts: int) -> None:
    """It refunds every attempt but the current one, and protects the job from being replaced. Contract: X1, F11."""
    job = KeyedJob(sync_store, clock, "mail", {"max_attempts": max_attempts})
    for _ in range(max_attempts):
        job.call("advance")
        job.call("claim")

    with sync_store.transaction() as tx:
        engine = sync_store.session.write_target(tx, False).bind(job.queue.context.engine)
        assert save_checkpoint(engine, job.lease.claim, "step:charge", "1")
        assert job.call("retry", tx)
        assert job.call("replace", tx) == ("another job" if max_attempts == 1 else "refused")


def test_transaction_sees_its_own_wait(sync_store: rota.Store, clock: ManualClock) -> None:
    """The record of a wait is a checkpoint too. Contract: X1, F11."""
    job = KeyedJob(sync_store, clock, "mail", {})
    job.call("claim")

    with sync_store.transaction() as tx:
        engine = sync_store.session.write_target(tx, False).bind(job.queue.context.engine)
        assert engine.settle([Settlement(job.lease.claim, "release", wake_on="signal:go")]) == ["pending"]
        assert job.call("replace", tx) == "refused"
