"""Per-group concurrency and ordering."""

from __future__ import annotations

from typing import Any

import pytest

from conformance.suite.fixtures import claimed, drain
from rota import JobSpec
from rota.testing.clock import ManualClock


def group_jobs(group: str, *payloads: Any) -> list[JobSpec]:
    return [JobSpec(payload, group=group) for payload in payloads]


# Limits


def test_group_runs_no_more_jobs_than_its_limit(store: Any) -> None:
    """Contract: L3."""
    queue = store.queue("jobs", max_running_per_group=2)
    queue.enqueue_many([*group_jobs("a", 1, 2, 3, 4), *group_jobs("b", "x")])

    first, other, second = queue.claim_batch("worker", 10)
    assert [first.payload, other.payload, second.payload] == [1, "x", 2]
    assert queue.claim_one() is None

    assert second.ack()
    assert claimed(queue) == [3]


@pytest.mark.parametrize("end", ["ack", "fail", "cancel"])
def test_finished_job_frees_group_capacity(store: Any, end: str) -> None:
    """A cancelled job no longer counts, although its handler may still be busy. Contract: L3."""
    queue = store.queue("jobs", max_running_per_group=2)
    queue.enqueue_many(group_jobs("a", 1, 2, 3, 4))
    job, _ = queue.claim_batch("worker", 10)

    assert queue.cancel(job.id) if end == "cancel" else getattr(job, end)()

    assert claimed(queue) == [3]


def test_lease_expiry_frees_group_capacity(store: Any, clock: ManualClock) -> None:
    """Contract: L3."""
    queue = store.queue("jobs", max_running_per_group=2)
    queue.enqueue_many(group_jobs("a", 1, 2, 3))
    queue.claim_one("worker", visibility=10)
    queue.claim_one("worker", visibility=60)

    clock.advance(10)
    assert queue.claim_one() is None
    clock.advance(0.000001)
    assert claimed(queue) == [1]


def test_group_concurrency_is_unlimited_by_default(queue: Any) -> None:
    """Contract: L3."""
    queue.enqueue_many(group_jobs("a", *range(50)))

    assert claimed(queue) == list(range(50))


def test_retry_and_release_free_group_capacity(store: Any) -> None:
    """Contract: L3."""
    queue = store.queue("jobs", max_running_per_group=2)
    queue.enqueue_many(group_jobs("a", 1, 2, 3, 4))
    first, second = queue.claim_batch("worker", 2)

    assert first.retry(delay=60)
    assert claimed(queue) == [3]
    assert second.release()
    assert claimed(queue) == [2]


# Group order


def test_group_is_ordered_by_priority_then_ready_time(store: Any) -> None:
    """Contract: L4."""
    queue = store.queue("jobs", max_running_per_group=1)
    queue.enqueue("fourth", group="a")
    queue.enqueue("fifth", group="a")
    queue.enqueue("third", group="a", delay=-5)
    queue.enqueue("first", group="a", priority=2)
    queue.enqueue("second", group="a", priority=1)

    assert drain(queue) == ["first", "second", "third", "fourth", "fifth"]


def test_higher_priority_job_becomes_the_group_head(store: Any, clock: ManualClock) -> None:
    """The displaced job keeps its queue position. Contract: L4."""
    queue = store.queue("jobs", max_running_per_group=1)
    queue.enqueue("normal", group="a")
    clock.advance(1)
    queue.enqueue("later")
    queue.enqueue("urgent", group="a", priority=5)

    assert drain(queue) == ["urgent", "normal", "later"]


def test_job_keeps_its_position_after_release_or_lease_expiry(store: Any, clock: ManualClock) -> None:
    """Contract: L4."""
    queue = store.queue("jobs", max_running_per_group=1)
    queue.enqueue("a1", group="a")
    clock.advance(1)
    queue.enqueue("a2", group="a")

    assert queue.claim_one().release()
    job = queue.claim_one(visibility=10)
    assert (job.payload, job.run_at) == ("a1", 1000)
    clock.advance(10.000001)
    job = queue.claim_one()
    assert (job.payload, job.run_at) == ("a1", 1000)


def test_retrying_job_does_not_block_an_unordered_group(store: Any, clock: ManualClock) -> None:
    """Contract: L4."""
    queue = store.queue("jobs", max_running_per_group=1)
    queue.enqueue_many(group_jobs("a", 1, 2, 3))

    assert queue.claim_one().retry(delay=10)
    assert drain(queue) == [2, 3]
    clock.advance(10)
    assert claimed(queue) == [1]


def test_group_exists_only_while_it_has_jobs(queue: Any, clock: ManualClock) -> None:
    """Contract: L8."""
    assert queue.groups() == []
    queue.enqueue("a", group="a")
    queue.enqueue_many(group_jobs("b", "b1", "b2"))
    assert [group.name for group in queue.groups()] == ["a", "b"]

    assert drain(queue) == ["a", "b1", "b2"]

    assert queue.groups() == []
