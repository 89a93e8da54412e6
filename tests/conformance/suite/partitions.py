"""Partitioned queues keep every per-group guarantee."""

from __future__ import annotations

from typing import Any

import pytest

import rota
from conformance.suite.fixtures import drain

GROUPS = [f"customer-{number}" for number in range(12)]


def enqueue_for_all(queue: Any, rounds: int = 1) -> list[int]:
    """Enqueue jobs for each group, and return their IDs."""
    return [queue.enqueue([group, number], group=group) for number in range(rounds) for group in GROUPS]


def test_partitions_preserve_group_order_and_concurrency(store: Any) -> None:
    """Contract: L3, L12."""
    queue = store.queue("imports", partitions=4, max_running_per_group=1)
    ids = enqueue_for_all(queue, 3)
    assert len(set(ids)) == 36

    for number in range(3):
        jobs = queue.claim_batch("worker", 100)
        assert sorted(job.payload for job in jobs) == sorted([group, number] for group in GROUPS)
        assert store.queue("imports").claim_one() is None
        assert queue.ack_batch(jobs, "worker") == len(jobs)
    assert queue.stats().pending == 0


def test_queries_span_all_partitions(store: Any) -> None:
    """Contract: L12, Q14."""
    queue = store.queue("imports", partitions=4)
    alone = queue.enqueue("no group")
    ids = sorted([alone, *enqueue_for_all(queue)])

    assert [job.id for job in queue.jobs()] == ids
    assert [job.id for job in queue.jobs(limit=5)] == ids[:5]
    assert [queue.get_job(job_id).id for job_id in ids] == ids
    assert [group.name for group in queue.groups()] == sorted(GROUPS)
    assert queue.stats().pending == queue.stats().ready == len(queue.peek(100)) == 13
    assert store.queues() == ["imports"]
    assert queue.cancel(alone)
    assert queue.stats().pending == 12
    assert queue.purge(group=GROUPS[5]) == 1
    assert queue.purge() == 11


def test_pause_applies_to_all_partitions(store: Any) -> None:
    """Contract: L7, L12."""
    queue = store.queue("imports", partitions=4)
    enqueue_for_all(queue)

    assert queue.pause(reason="maintenance")
    assert queue.claim_batch("worker", 100) == []
    assert queue.resume()
    assert queue.pause(GROUPS[0])
    assert len(drain(queue)) == len(GROUPS) - 1


def test_keys_are_unique_without_groups(store: Any) -> None:
    """Contract: L12, Q15."""
    queue = store.queue("imports", partitions=4)
    ids = [queue.enqueue(number, unique_key=f"order-{number}") for number in range(9)]

    assert [queue.enqueue("again", unique_key=f"order-{number}") for number in range(9)] == ids
    assert len(queue.jobs()) == 9


def test_dead_jobs_return_to_their_groups(store: Any) -> None:
    """Contract: D3, L12."""
    queue = store.queue("imports", partitions=4)
    enqueue_for_all(queue)
    for job in queue.claim_batch("worker", 100):
        assert job.fail("no connection")
    (cause,) = queue.failures()
    assert cause.count == 12

    assert len(queue.redrive(where=rota.DeadLetterFilter()).ids) == 12
    assert len(drain(queue)) == 12


@pytest.mark.parametrize("option", [{"max_running": 5}, {"rate": "5/s"}])
def test_partitions_reject_queue_wide_limits(store: Any, option: dict[str, Any]) -> None:
    """Contract: L12."""
    with pytest.raises(ValueError, match="partitions=2"):
        store.queue("imports", partitions=2, **option)
    store.queue("imports", partitions=2).enqueue("x")
    with pytest.raises(ValueError, match="partitions=2"):
        store.configure("imports", **option)


def test_queue_has_at_most_16_partitions(store: Any) -> None:
    """Contract: L12."""
    store.queue("imports", partitions=16).enqueue("x")
    for invalid in (0, 17):
        with pytest.raises(ValueError, match="partitions"):
            store.queue("imports", partitions=invalid)
