"""How many jobs of a group run at the same time, and which one is next."""

from __future__ import annotations

from typing import Any

import pytest

from conformance.suite.fixtures import claimed, worked_off
from rota import JobSpec
from rota.testing.clock import ManualClock


def of_group(group: str, *payloads: Any) -> list[JobSpec]:
    return [JobSpec(payload, group=group) for payload in payloads]


# -- Limits ------------------------------------------------------------------------------------------------------------


def test_a_group_runs_no_more_jobs_than_its_limit(store: Any) -> None:
    """Contract: L3."""
    queue = store.queue("line", max_running_per_group=2)
    queue.enqueue_many([*of_group("a", 1, 2, 3, 4), *of_group("b", "x")])

    first, other, second = queue.claim_batch("worker", 10)
    assert [first.payload, other.payload, second.payload] == [1, "x", 2]
    assert queue.claim_one() is None

    assert second.ack()
    assert claimed(queue) == [3]


@pytest.mark.parametrize("end", ["ack", "fail", "cancel"])
def test_the_next_job_of_a_group_steps_in_when_one_ends(store: Any, end: str) -> None:
    """A cancelled job no longer counts, although its handler may still be busy. Contract: L3."""
    queue = store.queue("line", max_running_per_group=2)
    queue.enqueue_many(of_group("a", 1, 2, 3, 4))
    job, _ = queue.claim_batch("worker", 10)

    assert queue.cancel(job.id) if end == "cancel" else getattr(job, end)()

    assert claimed(queue) == [3]


def test_a_lapsed_claim_makes_room_in_its_group(store: Any, clock: ManualClock) -> None:
    """Contract: L3."""
    queue = store.queue("line", max_running_per_group=2)
    queue.enqueue_many(of_group("a", 1, 2, 3))
    queue.claim_one("worker", visibility=10)
    queue.claim_one("worker", visibility=60)

    clock.advance(10)
    assert queue.claim_one() is None
    clock.advance(0.000001)
    assert claimed(queue) == [1]


def test_a_group_without_a_limit_runs_all_its_jobs_at_once(queue: Any) -> None:
    """Contract: L3."""
    queue.enqueue_many(of_group("a", *range(50)))

    assert claimed(queue) == list(range(50))


def test_a_retried_or_released_job_frees_its_place(store: Any) -> None:
    """Contract: L3."""
    queue = store.queue("line", max_running_per_group=2)
    queue.enqueue_many(of_group("a", 1, 2, 3, 4))
    first, second = queue.claim_batch("worker", 2)

    assert first.retry(delay=60)
    assert claimed(queue) == [3]
    assert second.release()
    assert claimed(queue) == [2]


# -- The next job ------------------------------------------------------------------------------------------------------


def test_the_next_job_of_a_group_has_the_highest_priority_then_the_earliest_ready_time(store: Any) -> None:
    """Contract: L4."""
    queue = store.queue("line", max_running_per_group=1)
    queue.enqueue("fourth", group="a")
    queue.enqueue("fifth", group="a")
    queue.enqueue("third", group="a", delay=-5)
    queue.enqueue("first", group="a", priority=2)
    queue.enqueue("second", group="a", priority=1)

    assert worked_off(queue) == ["first", "second", "third", "fourth", "fifth"]


def test_an_urgent_job_becomes_next_in_its_group_at_once(store: Any, clock: ManualClock) -> None:
    """The job that it displaces keeps its place in the line. Contract: L4."""
    queue = store.queue("line", max_running_per_group=1)
    queue.enqueue("normal", group="a")
    clock.advance(1)
    queue.enqueue("later")
    queue.enqueue("urgent", group="a", priority=5)

    assert worked_off(queue) == ["urgent", "normal", "later"]


def test_a_released_or_lapsed_job_is_next_again(store: Any, clock: ManualClock) -> None:
    """It keeps its ready time. Contract: L4."""
    queue = store.queue("line", max_running_per_group=1)
    queue.enqueue("a1", group="a")
    clock.advance(1)
    queue.enqueue("a2", group="a")

    assert queue.claim_one().release()
    job = queue.claim_one(visibility=10)
    assert (job.payload, job.run_at) == ("a1", 1000)
    clock.advance(10.000001)
    job = queue.claim_one()
    assert (job.payload, job.run_at) == ("a1", 1000)


def test_a_job_that_waits_for_its_retry_lets_its_group_pass(store: Any, clock: ManualClock) -> None:
    """Contract: L4."""
    queue = store.queue("line", max_running_per_group=1)
    queue.enqueue_many(of_group("a", 1, 2, 3))

    assert queue.claim_one().retry(delay=10)
    assert worked_off(queue) == [2, 3]
    clock.advance(10)
    assert claimed(queue) == [1]


def test_a_group_needs_no_set_up_and_is_forgotten_with_its_last_job(queue: Any, clock: ManualClock) -> None:
    """Its next job is the first of a new group, which has not had its turn. Contract: L8."""
    assert queue.groups() == []
    queue.enqueue("a", group="a")
    queue.enqueue_many(of_group("b", "b1", "b2"))
    assert [group.name for group in queue.groups()] == ["a", "b"]

    assert worked_off(queue) == ["a", "b1", "b2"]

    assert queue.groups() == []
