"""Ordered queues: strict FIFO within each group."""

from __future__ import annotations

from typing import Any

import pytest

from conformance.suite.fixtures import claimed, drain
from rota import JobSpec
from rota.model.rows import Claim, ClaimRequest, NewJob
from rota.model.rules import DEFAULT_JOB_OPTIONS
from rota.testing.clock import ManualClock


def group_jobs(group: str, *payloads: Any) -> list[JobSpec]:
    return [JobSpec(payload, group=group) for payload in payloads]


def test_ordered_group_runs_one_job_at_a_time(store: Any) -> None:
    """Contract: L5."""
    queue = store.queue("orders", ordered=True)
    queue.enqueue_many([*group_jobs("a", 1, 2), *group_jobs("b", 3), "alone", "alone"])

    first, *others = queue.claim_batch("worker", 10)

    assert [first.payload, *(job.payload for job in others)] == [1, 3, "alone", "alone"]
    assert first.ack()
    assert claimed(queue) == [2]


def test_neither_priority_nor_ready_time_changes_the_order_within_a_group(store: Any) -> None:
    """The head's priority determines the group's position in the queue. Contract: L5."""
    queue = store.queue("orders", ordered=True)
    queue.enqueue("a1", group="a")
    queue.enqueue("b1", group="b", priority=1)
    queue.enqueue("a2", group="a", priority=9)
    queue.enqueue("a3", group="a", delay=-60)

    assert drain(queue) == ["b1", "a1", "a2", "a3"]


def test_failed_job_blocks_its_group_until_its_retry(store: Any, clock: ManualClock) -> None:
    """Other groups are unaffected. Contract: L5."""
    queue = store.queue("orders", ordered=True)
    queue.enqueue_many([*group_jobs("a", "create", "change"), *group_jobs("b", 1, 2, 3)])

    assert queue.claim_one().retry("no answer", delay=10)
    assert drain(queue) == [1, 2, 3]
    clock.advance(9.999999)
    assert queue.claim_one() is None
    clock.advance(0.000001)
    assert queue.claim_one().retry("no answer", delay=0)
    assert drain(queue) == ["create", "change"]


def test_delayed_job_blocks_its_group(store: Any, clock: ManualClock) -> None:
    """Contract: L5."""
    queue = store.queue("orders", ordered=True)
    queue.enqueue("a1", group="a", delay=10)
    queue.enqueue("a2", group="a")
    queue.enqueue("b1", group="b")

    assert drain(queue) == ["b1"]
    clock.advance(10)
    assert drain(queue) == ["a1", "a2"]


def test_ordered_queue_rejects_group_concurrency_above_one(store: Any) -> None:
    """Contract: L5."""
    with pytest.raises(ValueError, match="max_running_per_group must be 1, got 2"):
        store.queue("orders", ordered=True, max_running_per_group=2)

    assert store.queue("orders", ordered=True, max_running_per_group=1).enqueue("x")


def test_redriven_job_waits_for_the_running_job_of_its_group(store: Any) -> None:
    """Contract: L5, D3."""
    queue = store.queue("orders", ordered=True)
    first, *_ = queue.enqueue_many(group_jobs("a", 1, 2, 3))
    assert queue.claim_one().fail()
    second = queue.claim_one()

    assert queue.redrive([first]).ids == [first]

    assert queue.claim_one() is None
    assert second.ack()
    assert drain(queue) == [1, 3]


# Finished jobs


def test_group_continues_after_an_expired_cancelled_or_dead_job(store: Any, clock: ManualClock) -> None:
    """Contract: L6."""
    queue = store.queue("orders", ordered=True)
    queue.enqueue("expired", group="a", expires=5)
    cancelled = queue.enqueue("cancelled", group="a")
    queue.enqueue_many(group_jobs("a", "dead", "next"))

    clock.advance(5)
    assert queue.cancel(cancelled)
    job = queue.claim_one()
    assert job.payload == "dead"
    assert job.fail()

    assert claimed(queue) == ["next"]


@pytest.mark.parametrize("end", ["fail", "retry", "lease expiry"])
def test_dead_job_can_pause_its_group_until_it_is_redriven(store: Any, clock: ManualClock, end: str) -> None:
    """Redrive and resume continue in the original order. Contract: L6."""
    queue = store.queue("orders", ordered=True, on_dead="pause", max_attempts=1)
    queue.enqueue_many([*group_jobs("a", "create", "change"), *group_jobs("b", "other")])
    job = queue.claim_one("worker", visibility=10)
    if end == "lease expiry":
        clock.advance(10.000001)
    else:
        assert getattr(job, end)("no stock")

    assert drain(queue) == ["other"]
    (group,) = queue.groups()
    assert (group.name, group.paused) == ("a", True)
    assert str(job.id) in group.reason
    assert f"redrive([{job.id}])" in queue.explain(group="a").advice

    assert queue.redrive([job.id]).paused_groups == ["a"]
    assert queue.claim_one() is None
    assert queue.resume("a")
    assert drain(queue) == ["create", "change"]


@pytest.mark.parametrize("gone", ["purge", "redrive"])
def test_explain_suggests_redrive_only_while_the_job_is_dead(store: Any, gone: str) -> None:
    """Its group is still paused. Contract: L6, Q14."""
    queue = store.queue("orders", ordered=True, on_dead="pause")
    queue.enqueue_many(group_jobs("a", "create", "change"))
    job = queue.claim_one()
    assert job.fail()
    if gone == "purge":
        assert queue.purge("dead") == 1
    else:
        queue.redrive([job.id])

    explanation = queue.explain(group="a")

    assert (explanation.claimable, explanation.jobs) == (False, ())
    assert "resume('a')" in explanation.advice
    assert "redrive" not in explanation.advice


def test_dead_job_without_a_group_pauses_nothing(store: Any) -> None:
    """Contract: L6."""
    queue = store.queue("orders", ordered=True, on_dead="pause")
    queue.enqueue_many(["dead", "next"])

    assert queue.claim_one().fail()

    assert claimed(queue) == ["next"]


def test_expired_job_does_not_pause_its_group(store: Any) -> None:
    """Contract: L6."""
    queue = store.queue("orders", ordered=True, on_dead="pause")
    queue.enqueue("too late", group="a", expires=0)
    queue.enqueue("next", group="a")

    assert queue.sweep_expired() == 1

    assert claimed(queue) == ["next"]


@pytest.mark.parametrize("committed", [0, 1, 3, 6])
def test_a_replacement_never_overtakes_a_later_job_of_its_group(store: Any, committed: int) -> None:
    """Contract: Q15, L5."""
    queue = store.queue("search", ordered=True)
    index = [JobSpec(f"index {n}", group="page", unique_key="index") for n in range(4)]
    specs = [*index[:2], JobSpec("remove", group="page"), index[2], JobSpec("elsewhere", group="other"), index[3]]

    def enqueue(spec: JobSpec, tx: Any = None) -> int:
        options = {"unique_key": spec.unique_key, "on_conflict": "replace"} if spec.unique_key else {}
        return queue.enqueue(spec.payload, group=spec.group, tx=tx, **options)

    ids = [enqueue(spec) for spec in specs[:committed]]
    with store.transaction() as tx:
        ids += [enqueue(spec, tx) for spec in specs[committed:]]

    assert ids[0] == ids[1] < ids[2] < ids[3] == ids[5] == queue.find_key("index")
    assert queue.get_job(ids[0]).unique_key is None
    assert [payload for payload in drain(queue) if payload != "elsewhere"] == ["index 1", "remove", "index 3"]


@pytest.mark.parametrize(("delay", "order"), [(0, ["new", "backlog"]), (1, ["backlog", "new"])])
def test_a_replacement_without_a_delay_keeps_its_place(queue: Any, clock: ManualClock, delay: int, order: Any) -> None:
    """Contract: Q15."""
    queue.enqueue("old", unique_key="key", on_conflict="replace")
    clock.advance(1)
    queue.enqueue("backlog")
    clock.advance(1)

    queue.enqueue("new", unique_key="key", on_conflict="replace", delay=delay)

    clock.advance(1)
    assert drain(queue) == order


@pytest.mark.parametrize("options", [{"ordered": True}, {"transport": True}], ids=["queue", "transport"])
def test_an_exchange_acks_and_then_claims(store: Any, clock: ManualClock, options: dict[str, Any]) -> None:
    """The model compares random exchanges with a settlement and a claim. Contract: L2, L5, L8."""
    engine = store.session.engine.queue("orders", options)
    engine.enqueue([NewJob(f'"{name}"', DEFAULT_JOB_OPTIONS, group=name[0]) for name in ("a1", "b1", "a2", "b2", "a3")])
    request = ClaimRequest("worker", 5)

    def exchange(*acks: Claim) -> tuple[list[Any], list[Claim]]:
        clock.advance(1)
        states, result = engine.exchange(acks, request)
        return list(states), result.claims + (engine.claim(request).claims if result.is_unfinished else [])

    a1, b1 = engine.claim(request).claims
    states, (a2, b2) = exchange(b1, a1)
    assert (states, a2.payload, b2.payload) == (["done", "done"], '"a2"', '"b2"')
    assert exchange(a1) == ([False], [])
    states, (a3,) = exchange(a2, b2, a2)
    assert (states, a3.payload, a3.attempts) == (["done", "done", False], '"a3"', 1)
    assert [(group.name, group.jobs, group.running) for group in engine.groups(10, None)] == [("a", 1, 1)]
    assert exchange(a3) == (["done"], [])
