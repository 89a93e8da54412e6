"""Ordered queues run the jobs of a group strictly one after the other."""

from __future__ import annotations

from typing import Any

import pytest

from conformance.suite.fixtures import claimed, worked_off
from rota import JobSpec
from rota.testing.clock import ManualClock


def of_group(group: str, *payloads: Any) -> list[JobSpec]:
    return [JobSpec(payload, group=group) for payload in payloads]


def test_an_ordered_group_runs_one_job_at_a_time(store: Any) -> None:
    """Contract: L5."""
    queue = store.queue("orders", ordered=True)
    queue.enqueue_many([*of_group("a", 1, 2), *of_group("b", 3), "alone", "alone"])

    first, *others = queue.claim_batch("worker", 10)

    assert [first.payload, *(job.payload for job in others)] == [1, 3, "alone", "alone"]
    assert first.ack()
    assert claimed(queue) == [2]


def test_neither_priority_nor_ready_time_changes_the_order_within_a_group(store: Any) -> None:
    """Each job counts with its own priority once it is next. Contract: L5."""
    queue = store.queue("orders", ordered=True)
    queue.enqueue("a1", group="a")
    queue.enqueue("b1", group="b", priority=1)
    queue.enqueue("a2", group="a", priority=9)
    queue.enqueue("a3", group="a", delay=-60)

    assert worked_off(queue) == ["b1", "a1", "a2", "a3"]


def test_a_failed_job_holds_up_its_group_until_its_retry(store: Any, clock: ManualClock) -> None:
    """Strict order with retries: nothing overtakes it, and other groups go on. Contract: L5."""
    queue = store.queue("orders", ordered=True)
    queue.enqueue_many([*of_group("a", "create", "change"), *of_group("b", 1, 2, 3)])

    assert queue.claim_one().retry("no answer", delay=10)
    assert worked_off(queue) == [1, 2, 3]
    clock.advance(9.999999)
    assert queue.claim_one() is None
    clock.advance(0.000001)
    assert queue.claim_one().retry("no answer", delay=0)
    assert worked_off(queue) == ["create", "change"]


def test_a_delayed_job_holds_up_its_group(store: Any, clock: ManualClock) -> None:
    """Contract: L5."""
    queue = store.queue("orders", ordered=True)
    queue.enqueue("a1", group="a", delay=10)
    queue.enqueue("a2", group="a")
    queue.enqueue("b1", group="b")

    assert worked_off(queue) == ["b1"]
    clock.advance(10)
    assert worked_off(queue) == ["a1", "a2"]


def test_an_ordered_queue_takes_no_other_limit_for_its_groups(store: Any) -> None:
    """Contract: L5."""
    with pytest.raises(ValueError, match="max_running_per_group must be 1, got 2"):
        store.queue("orders", ordered=True, max_running_per_group=2)

    assert store.queue("orders", ordered=True, max_running_per_group=1).enqueue("x")


def test_a_lower_id_that_appears_late_is_next_unless_a_job_of_its_group_runs(store: Any) -> None:
    """Contract: L5, D3."""
    queue = store.queue("orders", ordered=True)
    first, *_ = queue.enqueue_many(of_group("a", 1, 2, 3))
    assert queue.claim_one().fail()
    second = queue.claim_one()

    assert queue.redrive([first]).ids == [first]

    assert queue.claim_one() is None
    assert second.ack()
    assert worked_off(queue) == [1, 3]


# -- The end of a job --------------------------------------------------------------------------------------------------


def test_a_group_continues_after_an_expired_cancelled_or_dead_job(store: Any, clock: ManualClock) -> None:
    """Contract: L6."""
    queue = store.queue("orders", ordered=True)
    queue.enqueue("expired", group="a", expires=5)
    cancelled = queue.enqueue("cancelled", group="a")
    queue.enqueue_many(of_group("a", "dead", "next"))

    clock.advance(5)
    assert queue.cancel(cancelled)
    job = queue.claim_one()
    assert job.payload == "dead"
    assert job.fail()

    assert claimed(queue) == ["next"]


@pytest.mark.parametrize("end", ["fail", "retry", "lapse"])
def test_a_dead_job_can_pause_its_group_until_it_is_redriven(store: Any, clock: ManualClock, end: str) -> None:
    """Nothing overtakes the job: it goes back to its old place, and the group continues in order. Contract: L6."""
    queue = store.queue("orders", ordered=True, on_dead="pause", max_attempts=1)
    queue.enqueue_many([*of_group("a", "create", "change"), *of_group("b", "other")])
    job = queue.claim_one("worker", visibility=10)
    if end == "lapse":
        clock.advance(10.000001)
    else:
        assert getattr(job, end)("no stock")

    assert worked_off(queue) == ["other"]
    (group,) = queue.groups()
    assert (group.name, group.paused) == ("a", True)
    assert str(job.id) in group.reason
    assert f"redrive([{job.id}])" in queue.explain(group="a").advice

    assert queue.redrive([job.id]).paused_groups == ["a"]
    assert queue.claim_one() is None
    assert queue.resume("a")
    assert worked_off(queue) == ["create", "change"]


@pytest.mark.parametrize("gone", ["purge", "redrive"])
def test_a_job_that_is_no_longer_dead_is_not_to_be_redriven(store: Any, gone: str) -> None:
    """Its group is still paused. Contract: L6, Q14."""
    queue = store.queue("orders", ordered=True, on_dead="pause")
    queue.enqueue_many(of_group("a", "create", "change"))
    job = queue.claim_one()
    assert job.fail()
    if gone == "purge":
        assert queue.purge("dead") == 1
    else:
        queue.redrive([job.id])

    explanation = queue.explain(group="a")

    assert (explanation.claimable, explanation.jobs) == (False, ())
    assert explanation.advice == "end the suspension with resume('a')"


def test_an_expired_job_does_not_pause_its_group(store: Any) -> None:
    """Contract: L6."""
    queue = store.queue("orders", ordered=True, on_dead="pause")
    queue.enqueue("too late", group="a", expires=0)
    queue.enqueue("next", group="a")

    assert queue.sweep_expired() == 1

    assert claimed(queue) == ["next"]
