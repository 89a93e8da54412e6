"""Concurrency limits, per queue and shared."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from conformance.suite.fixtures import claimed
from rota import JobSpec, Rate
from rota.model import rules
from rota.testing.clock import ManualClock


def test_queue_runs_no_more_jobs_than_its_limit(store: Any) -> None:
    """Contract: R1."""
    queue = store.queue("jobs", max_running=3)
    queue.enqueue_many([JobSpec(n, group="ab"[n % 2] if n % 3 else None) for n in range(9)])

    running = queue.claim_batch("worker", 9)
    assert len(running) == 3
    assert queue.claim_one("another worker") is None

    assert running[0].ack()
    assert len(queue.claim_batch("another worker", 9)) == 1


@pytest.mark.parametrize("end", ["ack", "retry", "release", "fail", "cancel"])
def test_settling_a_job_frees_capacity(store: Any, end: str) -> None:
    """Contract: R1."""
    queue = store.queue("jobs", max_running=1)
    queue.enqueue_many([1, 2])
    job = queue.claim_one()

    assert queue.cancel(job.id) if end == "cancel" else getattr(job, end)()

    assert len(claimed(queue)) == 1


def test_lease_expiry_frees_capacity(store: Any, clock: ManualClock) -> None:
    """Contract: R1."""
    queue = store.queue("jobs", max_running=2)
    queue.enqueue_many([1, 2, 3])
    queue.claim_one("crashed", visibility=10)
    renewed = queue.claim_one("worker", visibility=10)
    clock.advance(9)
    assert renewed.heartbeat()

    clock.advance(1)
    assert queue.claim_one() is None
    clock.advance(0.000001)
    assert claimed(queue) == [1]


def test_exhausted_job_frees_capacity(store: Any, clock: ManualClock) -> None:
    """Contract: R1."""
    queue = store.queue("jobs", max_running=1, max_attempts=1)
    queue.enqueue_many([1, 2])
    queue.claim_one("crashed", visibility=10)

    clock.advance(11)

    assert claimed(queue) == [2]
    assert [job.payload for job in queue.dead_letters()] == [1]


def test_queues_share_a_limit(store: Any, clock: ManualClock) -> None:
    """Each queue's own limit still applies. Contract: R1."""
    store.set_limit("api", max_running=3)
    mail = store.queue("mail", limits=["api"])
    reports = store.queue("reports", limits=["api"], max_running=2)
    mail.enqueue_many([1, 2, 3, 4, 5])
    reports.enqueue_many([1, 2, 3, 4, 5])

    assert len(reports.claim_batch("worker", 5)) == 2
    (job,) = mail.claim_batch("crashed", 5, visibility=10)
    assert (job.payload, claimed(mail), claimed(reports)) == (1, [], [])

    clock.advance(11)
    assert claimed(reports) == []
    assert claimed(mail) == [1]


def test_lease_expiry_frees_shared_capacity(store: Any, clock: ManualClock) -> None:
    """Contract: R1."""
    store.set_limit("api", max_running=1)
    mail, reports = store.queue("mail", limits=["api"]), store.queue("reports", limits=["api"])
    mail.enqueue(1)
    reports.enqueue(2)
    crashed = mail.claim_one("crashed", visibility=10)

    clock.advance(10)
    assert reports.claim_one() is None
    clock.advance(0.000001)
    assert claimed(reports) == [2]

    assert not crashed.heartbeat()
    assert mail.claim_one() is None


def test_limit_changes_while_jobs_run(store: Any) -> None:
    """Lowering it blocks claims until enough jobs finish. Contract: R1, L9."""
    store.set_limit("api", max_running=1)
    queue = store.queue("jobs", limits=["api"])
    queue.enqueue_many(range(9))
    running = queue.claim_batch("worker", 9)
    assert len(running) == 1

    store.set_limit("api", max_running=4)
    running += queue.claim_batch("worker", 9)
    assert len(running) == 4

    store.set_limit("api", max_running=2)
    for job in running[:2]:
        assert job.ack()
        assert queue.claim_one() is None
    assert running[2].ack()
    assert claimed(queue) == [4]

    store.set_limit("api")
    assert claimed(queue) == [5, 6, 7, 8]


def test_new_limit_counts_running_jobs(store: Any) -> None:
    """Contract: R1."""
    queue = store.queue("jobs")
    queue.enqueue_many(range(5))
    running = queue.claim_batch("worker", 2)

    store.configure("jobs", max_running=2)
    assert queue.claim_one() is None
    assert running[0].ack()
    assert claimed(queue) == [2]

    store.set_limit("api", max_running=1)
    store.configure("jobs", max_running=None, limits=["api"])
    assert running[1].ack()
    assert queue.claim_one() is None


def test_joining_a_shared_limit_counts_running_jobs(store: Any) -> None:
    """Contract: R1, L10."""
    store.set_limit("api", max_running=2)
    old, new = store.queue("old", limits=["api"]), store.queue("new")
    for queue in (old, new):
        queue.enqueue_many([1, 2, 3])
    assert claimed(old, 1) == claimed(new, 1) == [1]

    store.configure("new", limits=["api"])

    assert old.claim_one() is None
    assert new.claim_one() is None


def test_round_robin_applies_under_a_queue_limit(store: Any) -> None:
    """A saturated group does not block the others. Contract: R3, L2."""
    queue = store.queue("jobs", max_running=3, max_running_per_group=1)
    queue.enqueue_many([JobSpec(f"{group}{n}", group=group) for group in "abcd" for n in range(2)])

    first, *_ = jobs = queue.claim_batch("worker", 9)
    assert [job.payload for job in jobs] == ["a0", "b0", "c0"]
    assert first.ack()
    assert claimed(queue) == ["d0"]


def test_unknown_limit_is_rejected(store: Any) -> None:
    """Contract: R1."""
    with pytest.raises(ValueError, match=r"limit 'api', which does not exist.*store\.set_limit"):
        store.queue("jobs", limits=["api"]).enqueue(1)
    assert store.queue("jobs").jobs() == []


# Inspection


def test_blocking_call_returns_when_the_rate_allows_a_job(open_store: Callable[..., Any]) -> None:
    """Contract: R3, C4."""
    clock = ManualClock(1000, autojump=True)
    queue = open_store(clock=clock).queue("jobs", rate="6/m")
    queue.enqueue_many([1, 2, 3])

    assert [queue.claim_one(wait=60).claimed_at for _ in range(3)] == [1000, 1009.9, 1019.9]


def test_explain_and_stats_report_the_blocking_limit(store: Any, clock: ManualClock) -> None:
    """Contract: R3, Q14."""
    store.set_limit("api", max_running=2, rate=Rate(6, per=60, burst=2))
    queue = store.queue("jobs", limits=["api"])
    queue.enqueue_many([1, 2, 3])
    jobs = queue.claim_batch("worker", 3)
    waiting = queue.jobs("pending")[0].id

    explanation = queue.explain(waiting)
    assert not explanation.claimable
    assert explanation.reason == "the limit 'api' is at capacity (2 of 2 running)"
    assert (queue.stats().paused, queue.stats().reason) == (False, explanation.reason)
    assert [(limit.name, limit.max_running, limit.rate, limit.running) for limit in store.limits()] == [
        ("api", 2, "6/m burst 2", 2)
    ]

    assert all(job.ack() for job in jobs)
    explanation = queue.explain(waiting)
    assert (explanation.claimable, explanation.reason) == (False, "the limit 'api' is throttled to 6/m burst 2")
    assert explanation.until == queue.stats().until == queue.stats().next_due_at == store.limits()[0].next_start_at
    assert explanation.until == 1009.9
    assert queue.peek() == []

    clock.advance(10)
    assert queue.explain(waiting).claimable
    assert [job.id for job in queue.peek()] == [waiting]

    clock.advance(990)
    assert store.limits()[0].next_start_at == 1989.9  # An idle limit saves up no more than its burst.


def test_explain_and_groups_report_the_blocking_group_limit(store: Any, clock: ManualClock) -> None:
    """Contract: R3, Q14."""
    queue = store.queue("jobs", rate_per_group="6/m", max_running_per_group=1)
    queue.enqueue_many([JobSpec(n, group="a") for n in range(2)])
    job = queue.claim_one()
    (group,) = queue.groups()
    assert (group.paused, group.reason, group.until) == (False, "its group is at capacity (1 of 1 running)", None)

    assert job.ack()
    (group,) = queue.groups()
    explanation = queue.explain(group="a")
    assert (group.reason, group.until) == ("its group is throttled to 6/m", 1009.9)
    assert (explanation.reason, explanation.until) == (group.reason, group.until)
    assert queue.stats().next_due_at == 1009.9

    clock.advance(10)
    assert queue.explain(group="a").claimable
    assert queue.groups()[0].reason is None


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"ordered": True},
        {"max_running": 5},
        {"max_running_per_group": 2},
        {"rate": "3/m burst 3"},
        {"rate_per_group": "1/m"},
    ],
    ids=str,
)
def test_runnable_count_predicts_a_claim(store: Any, clock: ManualClock, options: dict[str, Any]) -> None:
    """The count is also right while no worker runs the timers. Contract: Q14."""
    queue = store.queue("mail", **options)
    engine = queue.context.engine

    def check() -> list[Any]:
        runnable = rules.runnable(engine.stats(), engine.count_unblocked())
        jobs = queue.claim_batch("worker", 100)
        assert runnable == len(jobs)
        assert rules.runnable(engine.stats(), engine.count_unblocked()) == 0
        return list(jobs)

    for group in (None, "ada", "bob", "paused"):
        queue.enqueue_many([JobSpec(n, group=group, delay=delay) for n, delay in enumerate([0, 0, 0, 50, 500])])
    queue.enqueue("x", group="late", delay=50)
    queue.pause("paused")
    queue.pause()
    assert check() == []
    queue.resume()
    for seconds in (1, 61, 61, 61):
        for job in check():
            assert job.retry(delay=100) if job.group == "ada" else job.ack()
        clock.advance(seconds)
    queue.resume("paused")
    check()


@pytest.mark.parametrize("ordered", [False, True])
def test_runnable_count_sees_past_expired_jobs(store: Any, clock: ManualClock, ordered: bool) -> None:
    """Otherwise an autoscaler would never start the worker that removes them. Contract: Q14."""
    queue = store.queue("mail", ordered=ordered)
    engine = queue.context.engine
    queue.enqueue_many([JobSpec(n, group="ada", expires=expires) for n, expires in enumerate([10, 10, 10, 100])])
    queue.claim_one("worker").release()
    clock.advance(20)

    assert rules.runnable(engine.stats(), engine.count_unblocked()) == len(queue.claim_batch("worker", 100)) == 1
