"""Claim order and fair scheduling across groups."""

from __future__ import annotations

from collections import Counter
from typing import Any

from conformance.suite.fixtures import claimed, drain
from rota import JobSpec
from rota.testing.clock import ManualClock


def test_jobs_are_claimed_by_priority_then_ready_time(queue: Any, clock: ManualClock) -> None:
    """Contract: L1."""
    queue.enqueue("delayed", delay=20)
    queue.enqueue("first")
    clock.advance(10)
    queue.enqueue("second")
    queue.enqueue("urgent", priority=1)
    queue.enqueue("unimportant", priority=-1)
    clock.advance(10)
    queue.enqueue("same time as the delayed one")

    assert claimed(queue, 4) == ["urgent", "first", "second", "delayed"]
    assert claimed(queue) == ["same time as the delayed one", "unimportant"]


def test_order_is_fifo_while_the_clock_is_frozen(queue: Any) -> None:
    """Contract: L1."""
    queue.enqueue_many(range(100))

    assert drain(queue) == list(range(100))


def test_delayed_job_is_claimable_at_its_ready_time(queue: Any, clock: ManualClock) -> None:
    """Contract: L1, Q3."""
    queue.enqueue("x", delay=10)

    clock.advance(9.999999)
    assert queue.claim_one() is None
    clock.advance(0.000001)
    assert queue.claim_one().payload == "x"


def test_priority_holds_behind_many_due_jobs(large_queue: Any, clock: ManualClock) -> None:
    """More are due than an engine handles in one chunk. Contract: L1, Q4."""
    large_queue.enqueue_many(JobSpec(number, delay=10) for number in range(1_200))
    large_queue.enqueue("urgent", delay=10, priority=1)
    clock.advance(10)

    assert claimed(large_queue, 3) == ["urgent", 0, 1]


def test_groups_are_served_round_robin(queue: Any) -> None:
    """Contract: L2."""
    for group, n in (("ada", 3), ("bob", 2), ("eve", 2)):
        queue.enqueue_many(JobSpec(f"{group} {i}", group=group) for i in range(n))

    assert drain(queue) == ["ada 0", "bob 0", "eve 0", "ada 1", "bob 1", "eve 1", "ada 2"]


def test_small_tenant_starts_as_soon_as_a_worker_is_free(queue: Any, clock: ManualClock) -> None:
    """All workers are busy with the 2,000 jobs of another tenant. Contract: L2."""
    queue.enqueue_many(JobSpec("large", group="large") for _ in range(2_000))
    busy = queue.claim_batch("worker", 20)
    assert {job.group for job in busy} == {"large"}
    clock.advance(1)
    queue.enqueue_many(JobSpec("small", group="small") for _ in range(3))

    started = []
    for job in busy[:6]:
        assert job.ack()
        started.append(queue.claim_one("worker").group)

    assert "small" in started[:2]
    assert Counter(started) == {"small": 3, "large": 3}


def test_ungrouped_jobs_are_exempt_from_round_robin(queue: Any, clock: ManualClock) -> None:
    """Contract: L2."""
    queue.enqueue_many([JobSpec("a1", group="a"), JobSpec("a2", group="a"), JobSpec("a3", group="a"), "x", "y", "z"])
    clock.advance(1)

    assert claimed(queue) == ["a1", "x", "y", "z", "a2", "a3"]


def test_group_is_positioned_by_its_last_claim(queue: Any, clock: ManualClock) -> None:
    """Or by its head's enqueue, if that is later. Contract: L2."""
    queue.enqueue_many([JobSpec("a1", group="a"), JobSpec("a2", group="a")])
    clock.advance(10)
    queue.enqueue("before the claim")
    clock.advance(10)
    assert claimed(queue, 1) == ["a1"]
    clock.advance(10)
    queue.enqueue("after the claim")

    assert claimed(queue) == ["before the claim", "a2", "after the claim"]

    clock.advance(10)
    queue.enqueue_many(["after the last claim", JobSpec("a3", group="a")])
    assert claimed(queue) == ["after the last claim", "a3"]


def test_past_run_at_does_not_move_a_group_forward(queue: Any, clock: ManualClock) -> None:
    """Contract: L2."""
    queue.enqueue("x")
    clock.advance(10)
    queue.enqueue("a", group="a", run_at=0)
    queue.enqueue("alone", run_at=0)

    assert claimed(queue) == ["alone", "x", "a"]


def test_delayed_group_head_is_positioned_by_its_ready_time(queue: Any, clock: ManualClock) -> None:
    """Contract: L2."""
    queue.enqueue("a", group="a", delay=20)
    clock.advance(10)
    queue.enqueue("x")
    clock.advance(20)
    queue.enqueue("y")

    assert claimed(queue) == ["x", "a", "y"]


def test_round_robin_is_tracked_per_priority(queue: Any, clock: ManualClock) -> None:
    """A tenant's urgent jobs do not starve its normal ones. Contract: L2."""
    for group in ("ada", "bob", "eve"):
        queue.enqueue_many(JobSpec("normal", group=group) for _ in range(20))

    normal = Counter[str]()
    for _ in range(30):
        clock.advance(1)
        queue.enqueue("urgent", group="ada", priority=1)
        assert queue.claim_one().payload == "urgent"
        clock.advance(1)
        normal[queue.claim_one().group] += 1

    assert normal == {"ada": 10, "bob": 10, "eve": 10}
