"""Numeric ranges, bulk sizes and ID uniqueness."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import pytest

from conformance.suite.fixtures import claimed
from rota import JobSpec
from rota.testing.clock import ManualClock


def test_out_of_range_number_is_rejected_before_any_effect(queue: Any) -> None:
    """Contract: C6."""
    invalid: list[tuple[str, Any, type[Exception]]] = [
        ("visibility", 0, ValueError),
        ("max_attempts", 0, ValueError),
        ("backoff", -1, ValueError),
        ("keep_done", -1, ValueError),
        ("unique_for", -1, ValueError),
        ("priority", 2**31, ValueError),
        ("priority", -(2**31), ValueError),
        ("delay", 10**30, ValueError),
        ("run_at", -(10**30), ValueError),
        ("priority", 1.5, TypeError),
        ("max_attempts", "3", TypeError),
    ]
    for option, value, error in invalid:
        with pytest.raises(error, match=option):
            queue.enqueue_many(["x", JobSpec("y", **{option: value})])

    assert queue.jobs() == []


def test_largest_numbers_are_stored(queue: Any) -> None:
    """Contract: C6."""
    far = 3_999_999_999_000
    job = queue.get_job(queue.enqueue("x", priority=2**31 - 1, max_attempts=2**31 - 1, run_at=-far, expires=far))
    assert (job.priority, job.max_attempts, job.run_at, job.expires_at) == (2**31 - 1, 2**31 - 1, -far, far + 1000)

    claim = queue.claim_one(visibility=far)
    assert claim.claim_expires_at == far + 1000
    assert claim.retry(delay=far)
    assert queue.get_job(claim.id).run_at == far + 1000


@pytest.mark.parametrize("ordered", [False, True])
def test_lowest_priority_comes_last(store: Any, ordered: bool) -> None:
    """Contract: C6, L1."""
    lowest = 1 - 2**31
    queue = store.queue("jobs", ordered=ordered)
    queue.enqueue_many([JobSpec("x", group="a", priority=lowest), JobSpec("y", group="b", priority=2**31 - 1)])

    assert queue.claim_one(min_priority=lowest + 1).payload == "y"
    job = queue.claim_one(min_priority=lowest)
    assert job.priority == lowest
    assert job.retry(delay=0)
    assert queue.claim_one().id == job.id


def test_none_means_not_given_and_zero_is_zero(store: Any) -> None:
    """An option that is `None` takes the value of its queue. Contract: C6."""
    queue = store.queue("mail", max_attempts=math.inf, keep_dead=7, backoff=0)

    plain = queue.get_job(queue.enqueue("x", max_attempts=None, keep_dead=None, backoff=None, delay=None, run_at=None))
    zero = queue.get_job(queue.enqueue("x", keep_dead=0))

    assert (plain.max_attempts, plain.keep_dead, plain.backoff, plain.run_at) == (None, 7, 0, 1000)
    assert zero.keep_dead == 0
    assert store.queue("mail", keep_dead=None).enqueue("x")


@pytest.mark.parametrize("n", [0, -1])
def test_non_positive_limit_returns_nothing(queue: Any, n: int) -> None:
    """Contract: C6."""
    queue.enqueue("x")

    assert queue.claim_batch("worker", n) == queue.peek(n) == queue.jobs(limit=n) == []


def test_huge_limit_is_accepted(queue: Any) -> None:
    """Contract: C6."""
    number = queue.enqueue("x")

    for n in (2**63 - 1, 2**64):
        assert [job.id for job in queue.jobs(limit=n)] == [job.id for job in queue.peek(n)] == [number]
    with pytest.raises(ValueError, match="n must be at most 1,000,000"):
        queue.claim_batch("worker", 1_000_001)
    assert [job.id for job in queue.claim_batch("worker", 1_000_000)] == [number]


@pytest.mark.parametrize("count", [2_500, pytest.param(50_000, marks=pytest.mark.long)])
def test_bulk_operations_take_many_jobs(large_queue: Any, count: int) -> None:
    """Contract: C6."""
    ids = large_queue.enqueue_many(range(count))
    assert ids == sorted(set(ids))

    jobs = large_queue.claim_batch("worker", count + 1)
    assert [job.id for job in jobs] == ids
    assert large_queue.heartbeat_batch(jobs) == []
    assert large_queue.ack_batch(jobs, "worker") == count
    assert large_queue.heartbeat_batch(iter(jobs)) == []
    assert not any(job.heartbeat() for job in jobs[:3])


@pytest.mark.long
def test_claim_skips_thousands_of_unclaimable_jobs(large_queue: Any, clock: ManualClock) -> None:
    """Contract: C8."""
    large_queue.enqueue_many(
        JobSpec("abandoned", max_attempts=1, priority=2, group=f"group {n % 9}") for n in range(1500)
    )
    assert len(large_queue.claim_batch("worker", 1500, visibility=1)) == 1500
    large_queue.enqueue_many(JobSpec("expired", expires=5, priority=1) for _ in range(1500))
    large_queue.enqueue_many(range(10))
    clock.advance(5)

    assert claimed(large_queue, 10) == list(range(10))

    # Claims skip expired jobs; only the sweep dead-letters them.
    assert (large_queue.stats().dead, large_queue.stats().pending) == (1500, 1500)
    assert large_queue.sweep_expired() == 1500
    assert large_queue.stats().dead == 3000


def test_ids_increase_and_are_never_reused(open_store: Callable[..., Any], store: Any) -> None:
    """Not even after deletion or rollback. Contract: C10."""
    one, two = store.queue("one"), store.queue("two")
    ids = [one.enqueue("x"), two.enqueue("x"), one.enqueue("x")]
    for job in (*one.claim_batch("worker", 2), two.claim_one()):
        assert job.ack()
    with store.transaction() as tx:
        ids.append(one.enqueue("x", tx=tx))
        tx.rollback()
    ids += one.enqueue_many(["x", "x"])
    ids.append(open_store().queue("three").enqueue("x"))

    assert ids == sorted(set(ids))


def test_stale_lease_of_the_same_worker_is_fenced(queue: Any) -> None:
    """Lease tokens are never reused. Contract: C10, Q6."""
    queue.enqueue("x")
    old = queue.claim_one("worker")
    assert old.release()
    new = queue.claim_one("worker")
    assert (new.id, new.worker_id, new.attempts, new.claimed_at) == (
        old.id,
        old.worker_id,
        old.attempts,
        old.claimed_at,
    )

    assert not old.heartbeat()
    assert not old.ack()
    assert queue.ack_batch([old], "worker") == 0
    assert new.ack()
