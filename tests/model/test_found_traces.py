"""Traces that once showed a fault of an engine. Random traces meet them seldom."""

from __future__ import annotations

from typing import Any

import pytest

from model.judge import Judge
from model.side import Clock
from rota.engines.protocol import Engine


@pytest.fixture
def queue(judged: Engine, clock: Clock) -> Judge:
    return Judge(judged, clock, {})


@pytest.fixture
def transport(judged: Engine, clock: Clock) -> Judge:
    return Judge(judged, clock, {"transport": True})


def jobs(rows: list[Any]) -> list[int]:
    return [row.id for row in rows]


def test_redriven_message_is_next_although_a_later_one_has_the_place(transport: Judge) -> None:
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


def test_message_that_joins_a_waiting_group_does_not_bring_it_to_the_front(transport: Judge) -> None:
    """T1: also if the first message of the group has expired."""
    transport.enqueue_many({"job": 1, "group": "a"}, {"job": 2, "group": "a", "expires": 3}, {"job": 3, "group": "a"})
    transport.enqueue(4, group="b")
    transport.claim("worker")
    transport.settle({"outcome": "ack", "job": 1})
    transport.at(12)
    transport.enqueue(5, group="a")

    assert jobs(transport.claim("worker", n=2)) == [4, 3]


def test_only_the_newest_claim_of_a_job_is_valid_in_a_batch(queue: Judge) -> None:
    """Q6, Q9"""
    queue.enqueue(1)
    queue.claim("worker")
    queue.settle({"outcome": "release", "job": 1})
    queue.claim("worker")

    old, new = {"outcome": "ack", "job": 1, "claim": -2}, {"outcome": "ack", "job": 1}
    assert queue.settle(old, new) == [False, True]


def test_limit_that_is_configured_later_holds_for_handles_with_another_one(judged: Engine, clock: Clock) -> None:
    """L9"""
    queue = Judge(judged, clock, {"max_running_per_group": 3})
    queue.enqueue_many({"job": 1, "group": "a"}, {"job": 2, "group": "a"})
    queue.configure(max_running_per_group=1)

    assert jobs(queue.claim("worker", n=2)) == [1]
    assert jobs(queue.claim("worker", n=2)) == []


def test_delayed_job_that_became_ready_is_next(queue: Judge) -> None:
    """L4: also before a claim has noticed that it is ready."""
    queue.enqueue(1, group="a", delay=1)
    queue.at(24)
    queue.enqueue(2, group="a")

    queue.look()
    assert jobs(queue.claim("worker")) == [1]


def test_nacked_message_holds_up_its_group(transport: Judge) -> None:
    """T4: and ``explain`` says so, which each look compares for another job."""
    transport.enqueue_many({"job": 1, "group": "a"}, {"job": 2, "group": "a"})
    transport.claim("worker")
    transport.settle({"outcome": "retry", "job": 1, "delay": 5})

    transport.look()
    transport.look()
    assert jobs(transport.claim("worker")) == []


def test_group_keeps_its_turn_if_a_message_is_redriven_while_another_one_runs(transport: Judge) -> None:
    """T1, D3"""
    transport.enqueue_many({"job": 1, "group": "a"}, {"job": 2, "group": "b"}, {"job": 3, "group": "a"})
    transport.claim("worker", n=2)
    transport.settle({"outcome": "fail", "job": 1})
    transport.claim("worker")
    transport.redrive(1)
    transport.settle({"outcome": "ack", "job": 3}, {"outcome": "retry", "job": 2, "delay": 0})

    assert jobs(transport.claim("worker", n=2)) == [2, 1]


def test_late_nack_parks_the_group_although_another_message_is_next(transport: Judge) -> None:
    """T3, T4"""
    transport.enqueue_many({"job": 1, "group": "a"}, {"job": 2, "group": "a"}, {"job": 3, "group": "b"})
    transport.claim("worker")
    transport.settle({"outcome": "fail", "job": 1})
    transport.claim("worker", n=2)
    transport.redrive(1)
    transport.at(37)
    transport.claim("worker")
    transport.settle({"outcome": "retry", "job": 2, "delay": 5})

    transport.look()
    assert jobs(transport.claim("worker")) == []
    transport.at(44)
    assert jobs(transport.claim("worker", n=3)) == [1]


def test_group_keeps_its_turn_when_a_redriven_job_comes_before_a_waiting_one(queue: Judge) -> None:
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


def test_a_death_pauses_its_group_anew_although_nothing_has_noted_the_end_of_the_last_suspension(
    judged: Engine, clock: Clock
) -> None:
    """L6, L7"""
    queue = Judge(judged, clock, {"on_dead": "pause"})
    queue.enqueue(1, group="a")
    queue.claim("worker")
    queue.pause(group="a", until=2)
    queue.at(5)
    queue.settle({"outcome": "fail", "job": 1})

    queue.look()


def test_an_expired_message_is_not_ready_at_the_end_of_its_delay(transport: Judge) -> None:
    """T4, W3"""
    transport.enqueue(1, group="a", expires=1)
    transport.claim("worker")
    transport.at(3)
    transport.look()
    transport.settle({"outcome": "release", "job": 1, "delay": 5})
    transport.at(8)

    transport.look()


def test_group_that_is_paused_hides_no_other_one_from_peek(judged: Engine, clock: Clock) -> None:
    """Q14, L7"""
    queue = Judge(judged, clock, {"ordered": True})
    queue.enqueue(1, group="a")
    queue.enqueue(2, group="b")
    queue.claim("worker", n=2)
    queue.pause(group="a")
    queue.at(24)

    assert jobs(queue.peek(1)) == [2]


def test_message_that_is_parked_after_its_claim_has_lapsed_holds_up_its_group(transport: Judge) -> None:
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


def test_message_whose_claim_has_lapsed_is_not_ready(transport: Judge) -> None:
    """T3, W3"""
    transport.enqueue_many({"job": 1, "group": "a", "max_attempts": 1}, {"job": 2, "group": "a", "visibility": 6})
    transport.claim("worker")
    transport.at(38)
    transport.claim("worker")
    transport.redrive(1)
    transport.at(48)
    transport.claim("worker")
    transport.settle({"outcome": "fail", "job": 1})

    transport.look()


def test_group_keeps_its_turn_if_the_next_message_is_cancelled_after_an_earlier_one_came_back(transport: Judge) -> None:
    """T1, D3"""
    transport.enqueue(1, group="a")
    transport.claim("worker")
    transport.enqueue(2, group="a")
    transport.settle({"outcome": "fail", "job": 1})
    transport.redrive(1)
    transport.enqueue(3, group="b")
    transport.cancel(2)

    assert jobs(transport.claim("worker", n=2)) == [3, 1]
