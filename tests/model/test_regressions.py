"""Regression traces for bugs that random traces rarely hit."""

from __future__ import annotations

import pytest

from model.adapter import Clock
from model.checker import Checker, Step
from rota.engines.protocol import Engine
from rota.model.rows import ClaimResult


@pytest.fixture
def queue(engine: Engine, clock: Clock) -> Checker:
    return Checker(engine, clock, {})


@pytest.fixture
def transport(engine: Engine, clock: Clock) -> Checker:
    return Checker(engine, clock, {"transport": True})


def jobs(result: ClaimResult) -> list[int]:
    return [claim.id for claim in result.claims]


def test_redriven_message_displaces_the_group_head(transport: Checker) -> None:
    """L5, D3"""
    transport.enqueue_many({"job": 1, "group": "a", "max_attempts": 1, "visibility": 2}, {"job": 2, "group": "a"})
    transport.claim("worker")
    transport.at(8)
    transport.claim("worker")
    transport.redrive(1)
    transport.settle({"outcome": "fail", "job": 2})
    transport.claim("worker")
    transport.redrive(2)
    transport.settle({"outcome": "fail", "job": 1})
    transport.redrive(1)

    assert jobs(transport.claim("worker")) == [1]


@pytest.mark.parametrize("options", [{}, {"ordered": True}, {"transport": True}], ids=str)
@pytest.mark.parametrize("way_out", ["purge", "cancel", "ack", "fail"])
def test_emptied_group_forgets_its_claims(engine: Engine, clock: Clock, options: dict[str, bool], way_out: str) -> None:
    """L8: even if it is paused, and is refilled before the next claim."""
    queue = Checker(engine, clock, options)
    queue.enqueue(1, group="a")
    queue.claim("worker")
    queue.pause("a")
    if way_out == "purge":
        queue.purge(group="a")
    elif way_out == "cancel":
        queue.cancel(1)
    else:
        queue.settle({"outcome": way_out, "job": 1})
    queue.enqueue(2, group="a")

    assert [group.last_claimed_at for group in queue.inspect()["groups"]] == [None]


def test_group_with_only_delayed_jobs_remembers_its_claims(queue: Checker) -> None:
    """L8"""
    queue.enqueue(1, group="a")
    queue.claim("worker")
    queue.settle({"outcome": "retry", "job": 1, "delay": 5})
    queue.claim("worker")
    queue.enqueue(2, group="a")

    assert [group.last_claimed_at for group in queue.inspect()["groups"]] == [queue.clock.start]


def test_publishing_does_not_move_a_group_forward(transport: Checker) -> None:
    """T1: even if the first message of the group has expired."""
    transport.enqueue_many({"job": 1, "group": "a"}, {"job": 2, "group": "a", "expires": 3}, {"job": 3, "group": "a"})
    transport.enqueue(4, group="b")
    transport.claim("worker")
    transport.settle({"outcome": "ack", "job": 1})
    transport.at(12)
    transport.enqueue(5, group="a")

    assert jobs(transport.claim("worker", n=2)) == [4, 3]


def test_only_the_newest_lease_is_valid_in_a_bulk_settle(queue: Checker) -> None:
    """Q6, Q9"""
    queue.enqueue(1)
    queue.claim("worker")
    queue.settle({"outcome": "release", "job": 1})
    queue.claim("worker")

    old, new = {"outcome": "ack", "job": 1, "claim": -2}, {"outcome": "ack", "job": 1}
    assert queue.settle(old, new) == [False, "done"]


def test_configured_limit_overrides_existing_handles(engine: Engine, clock: Clock) -> None:
    """L9"""
    queue = Checker(engine, clock, {"max_running_per_group": 3})
    queue.enqueue_many({"job": 1, "group": "a"}, {"job": 2, "group": "a"})
    queue.configure(max_running_per_group=1)

    assert jobs(queue.claim("worker", n=2)) == [1]
    assert jobs(queue.claim("worker", n=2)) == []


def test_due_job_precedes_a_newer_job_of_its_group(queue: Checker) -> None:
    """L4: even before a claim has noticed that it is ready."""
    queue.enqueue(1, group="a", delay=1)
    queue.at(24)
    queue.enqueue(2, group="a")

    queue.inspect()
    assert jobs(queue.claim("worker")) == [1]


def test_nack_blocks_the_group(transport: Checker) -> None:
    """T4: and `explain` says so, which each inspect compares for another job."""
    transport.enqueue_many({"job": 1, "group": "a"}, {"job": 2, "group": "a"})
    transport.claim("worker")
    transport.settle({"outcome": "retry", "job": 1, "delay": 5})

    transport.inspect()
    transport.inspect()
    assert jobs(transport.claim("worker")) == []


def test_redrive_into_a_running_group_keeps_its_position(transport: Checker) -> None:
    """T1, D3"""
    transport.enqueue_many({"job": 1, "group": "a"}, {"job": 2, "group": "b"}, {"job": 3, "group": "a"})
    transport.claim("worker", n=2)
    transport.settle({"outcome": "fail", "job": 1})
    transport.claim("worker")
    transport.redrive(1)
    transport.settle({"outcome": "ack", "job": 3}, {"outcome": "retry", "job": 2, "delay": 0})

    assert jobs(transport.claim("worker", n=2)) == [2, 1]


def test_late_nack_parks_a_group_with_a_new_head(transport: Checker) -> None:
    """T3, T4"""
    transport.enqueue_many({"job": 1, "group": "a"}, {"job": 2, "group": "a"}, {"job": 3, "group": "b"})
    transport.claim("worker")
    transport.settle({"outcome": "fail", "job": 1})
    transport.claim("worker", n=2)
    transport.redrive(1)
    transport.at(37)
    transport.claim("worker")
    transport.settle({"outcome": "retry", "job": 2, "delay": 5})

    transport.inspect()
    assert jobs(transport.claim("worker")) == []
    transport.at(44)
    assert jobs(transport.claim("worker", n=3)) == [1]


def test_redrive_ahead_of_a_pending_job_keeps_the_group_position(queue: Checker) -> None:
    """L2, D3"""
    queue.enqueue(1, group="b")
    queue.enqueue(3, group="b", priority=1, max_attempts=2)
    queue.claim("bob")
    queue.enqueue(7)
    queue.at(31)
    queue.enqueue(8)
    queue.claim("bob", n=3)
    queue.settle({"outcome": "release", "job": 1})
    queue.settle({"outcome": "retry", "job": 3, "delay": 3})
    queue.redrive(3)

    assert jobs(queue.claim("ada", n=8)) == [3, 8, 1]


def test_dead_letter_starts_a_new_pause_after_an_expired_one(engine: Engine, clock: Clock) -> None:
    """L6, L7"""
    queue = Checker(engine, clock, {"on_dead": "pause"})
    queue.enqueue(1, group="a")
    queue.claim("worker")
    queue.pause(group="a", until=2)
    queue.at(5)
    queue.settle({"outcome": "fail", "job": 1})

    queue.inspect()


def test_expired_message_is_not_ready_after_its_delay(transport: Checker) -> None:
    """T4, W3"""
    transport.enqueue(1, group="a", expires=1)
    transport.claim("worker")
    transport.at(3)
    transport.inspect()
    transport.settle({"outcome": "release", "job": 1, "delay": 5})
    transport.at(8)

    transport.inspect()


def test_paused_group_does_not_hide_others_from_peek(engine: Engine, clock: Clock) -> None:
    """Q14, L7"""
    queue = Checker(engine, clock, {"ordered": True})
    queue.enqueue(1, group="a")
    queue.enqueue(2, group="b")
    queue.claim("worker", n=2)
    queue.pause(group="a")
    queue.at(24)

    assert [row.id for row in queue.peek(1)] == [2]


def test_nack_after_lease_expiry_blocks_the_group(transport: Checker) -> None:
    """T3, T4"""
    transport.enqueue_many(
        {"job": 1, "group": "a"}, {"job": 2, "group": "a", "max_attempts": 1}, {"job": 3, "group": "a", "visibility": 6}
    )
    transport.enqueue(5, group="b", visibility=6)
    transport.claim("ada", n=3)
    transport.settle({"outcome": "ack", "job": 1})
    transport.claim("bob")
    transport.at(16)
    transport.claim("ada", n=8)
    transport.at(22)
    transport.redrive(2)
    transport.claim("bob")
    transport.settle({"outcome": "retry", "job": 3, "delay": 2})
    transport.enqueue(21, group="a")

    assert jobs(transport.claim("ada")) == []


def test_message_with_an_expired_lease_does_not_count_as_ready(transport: Checker) -> None:
    """T3, W3"""
    transport.enqueue_many({"job": 1, "group": "a", "max_attempts": 1}, {"job": 2, "group": "a", "visibility": 6})
    transport.claim("worker")
    transport.at(38)
    transport.claim("worker")
    transport.redrive(1)
    transport.at(48)
    transport.claim("worker")
    transport.settle({"outcome": "fail", "job": 1})

    transport.inspect()


def test_cancelling_a_displaced_head_keeps_the_group_position(transport: Checker) -> None:
    """T1, D3"""
    transport.enqueue(1, group="a")
    transport.claim("worker")
    transport.enqueue(2, group="a")
    transport.settle({"outcome": "fail", "job": 1})
    transport.redrive(1)
    transport.enqueue(3, group="b")
    transport.cancel(2)

    assert jobs(transport.claim("worker", n=2)) == [3, 1]


@pytest.mark.parametrize("is_swept", [False, True])
@pytest.mark.parametrize("other", ["none", "waiting", "started"])
def test_key_of_an_expired_workflow_that_a_transaction_cancels(queue: Checker, other: str, is_swept: bool) -> None:
    """F16, Q15: the transaction sees the key as its commit will leave it."""
    queue.enqueue(1, expires=5, unique_key="key")
    queue.start_workflow(1)
    queue.at(50)
    if other != "none":
        queue.enqueue(2, unique_key="key")
    if other == "started":
        queue.claim("worker")
    if is_swept:
        queue.sweep()

    queue.transaction(Step("request_cancel", (1,), {}), Step("enqueue", (3,), {"unique_key": "key"}))


@pytest.mark.parametrize("engine", ["memory", "sqlite", "postgresql"], indirect=True)
def test_late_ack_sees_that_its_transaction_has_removed_the_expiry(transport: Checker) -> None:
    """T3, F16. X1 exempts Valkey."""
    transport.enqueue(1, group="a", expires=5)
    transport.start_workflow(1)
    transport.claim("worker")

    transport.transaction(
        Step("request_cancel", (1,)), Step("at", (11,)), Step("settle", ({"outcome": "ack", "job": 1},))
    )

    assert transport.inspect()["jobs"] == []


def test_a_late_message_sets_the_priority_of_its_empty_group(transport: Checker) -> None:
    """T2"""
    transport.reserve({"job": 1, "group": "a"})
    transport.enqueue(2, group="a")
    transport.claim("worker")
    transport.settle({"outcome": "ack", "job": 2})
    transport.enqueue(1, group="a")
    transport.enqueue(3, group="a", priority=1)
    transport.inspect()
