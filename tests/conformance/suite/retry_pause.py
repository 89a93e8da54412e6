"""Pausing a group or queue from `retry` and `release`."""

from __future__ import annotations

from typing import Any

import pytest

from conformance.suite.fixtures import claimed
from rota import JobSpec
from rota.testing.clock import ManualClock


@pytest.mark.parametrize("end", ["retry", "release"])
def test_job_can_pause_its_group(store: Any, clock: ManualClock, end: str) -> None:
    """A released job uses no attempt. Contract: R4."""
    queue = store.queue("jobs")
    queue.enqueue_many([JobSpec(n, group="a") for n in range(3)])
    queue.enqueue("other", group="b")

    job = queue.claim_one()
    assert getattr(job, end)(delay=20, pause="group")

    assert claimed(queue) == ["other"]
    (group,) = [group for group in queue.groups() if group.paused]
    assert (group.name, group.reason, group.until) == ("a", f"job {job.id} requested a pause", 1020)
    clock.advance(20)
    first = queue.claim_batch("worker", 9)
    assert sorted(job.payload for job in first) == [0, 1, 2]
    assert {job.attempts for job in first if job.payload == 0} == {1 if end == "release" else 2}


def test_job_can_pause_its_queue(store: Any, clock: ManualClock) -> None:
    """Contract: R4."""
    queue = store.queue("jobs")
    queue.enqueue_many([1, 2])

    assert queue.claim_one().retry("429", delay=20, pause="queue")

    assert queue.claim_one() is None
    assert queue.stats().until == queue.stats().next_due_at == 1020
    clock.advance(20)
    assert sorted(claimed(queue)) == [1, 2]


def test_retry_does_not_shorten_an_existing_pause(store: Any) -> None:
    """Contract: R4."""
    queue = store.queue("jobs")
    queue.enqueue_many([JobSpec(n, group="a") for n in range(9)])
    jobs = queue.claim_batch("worker", 5)

    queue.pause("a", reason="by hand", until=1030)
    assert jobs[0].retry(delay=20, pause="group")
    assert (queue.groups()[0].reason, queue.groups()[0].until) == ("by hand", 1030)
    assert jobs[1].retry(delay=40, pause="group")
    assert queue.groups()[0].until == 1040
    queue.pause("a", reason="by hand")
    assert jobs[2].retry(delay=60, pause="group")
    assert (queue.groups()[0].reason, queue.groups()[0].until) == ("by hand", None)


def test_group_pause_only_delays_an_ungrouped_job(queue: Any, clock: ManualClock) -> None:
    """Contract: R4."""
    queue.enqueue_many([1, 2])

    assert queue.claim_one().retry(delay=20, pause="group")

    assert claimed(queue) == [2]
    clock.advance(20)
    assert claimed(queue) == [1]


def test_retry_pause_is_transactional(store: Any) -> None:
    """Contract: R4, X1."""
    queue = store.queue("jobs")
    queue.enqueue_many([1, 2])
    job = queue.claim_one()

    with store.transaction() as tx:
        assert job.retry(delay=20, pause="queue", tx=tx)
        tx.rollback()
    assert not queue.stats().paused

    with store.transaction() as tx:
        assert job.retry(delay=20, pause="queue", tx=tx)
    assert queue.stats().paused


def test_retry_pause_requires_a_delay(queue: Any) -> None:
    """Contract: R4."""
    queue.enqueue(1)
    job = queue.claim_one()

    with pytest.raises(ValueError, match="needs a delay"):
        job.release(pause="group")
    with pytest.raises(ValueError, match="pause must be"):
        job.retry(pause="world")
    with pytest.raises(ValueError, match="pause must be"):
        job.release(delay=1, pause="world")
    assert job.release(delay=0, pause="queue")
    assert claimed(queue) == [1]


@pytest.mark.parametrize(("max_attempts", "on_dead"), [(1, "pause"), (1, "continue"), (2, "continue")])
def test_a_pause_names_the_task_and_its_error(store: Any, max_attempts: int, on_dead: str) -> None:
    """Contract: L7."""
    queue = store.queue("jobs", on_dead=on_dead, max_attempts=max_attempts)
    job_id = queue.enqueue(1, group="a", name="charge")
    queue.claim_one().retry("OSError: the bank is down", delay=20, pause="group")

    event = "died" if on_dead == "pause" else "requested a pause"
    (group,) = queue.groups(paused=True)
    assert group.reason == f"job {job_id} (charge) {event}: OSError: the bank is down"
