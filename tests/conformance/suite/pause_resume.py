"""Pausing and resuming queues and groups."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from conformance.suite.fixtures import claimed, drain
from rota import JobSpec
from rota.testing.clock import ManualClock


def test_paused_group_runs_nothing_until_it_is_resumed(queue: Any) -> None:
    """Running jobs may finish, and the order is preserved. Contract: L7."""
    queue.enqueue_many(JobSpec(f"{group}{n}", group=group) for n in (1, 2, 3) for group in "ab")
    running = queue.claim_one()

    assert queue.pause("a")
    assert running.heartbeat()
    assert running.ack()
    queue.enqueue("a4", group="a")
    assert claimed(queue, 2) == ["b1", "b2"]

    assert queue.resume("a")
    assert claimed(queue) == ["a2", "b3", "a3", "a4"]


def test_paused_queue_runs_nothing_until_it_is_resumed(queue: Any) -> None:
    """Contract: L7."""
    queue.enqueue_many([1, JobSpec(2, group="a"), 3])
    running = queue.claim_one()

    assert queue.pause()
    queue.enqueue(4)
    assert queue.claim_one() is None
    assert queue.stats().paused
    assert running.ack()

    assert queue.resume()
    assert drain(queue) == [2, 3, 4]


def test_queue_and_group_pauses_are_independent(queue: Any) -> None:
    """Contract: L7."""
    queue.enqueue("a", group="a")
    queue.pause("a")
    queue.pause()

    assert queue.resume()
    assert queue.claim_one() is None
    assert queue.resume("a")
    assert claimed(queue) == ["a"]


def test_group_pause_expires(queue: Any, clock: ManualClock) -> None:
    """Pausing again changes its end, but not its start. Contract: L7, Q14."""
    queue.enqueue("a", group="a")
    queue.pause("a", until=1030)
    clock.advance(5)
    queue.pause("a", reason="their API is down", until=1060)

    assert queue.explain(group="a").since == 1000
    (group,) = queue.groups()
    assert (group.paused, group.reason, group.until) == (True, "their API is down", 1060)
    clock.set(1059.999999)
    assert queue.claim_one() is None
    clock.set(1060)
    assert claimed(queue) == ["a"]
    assert not queue.groups()[0].paused


def test_queue_pause_expires(queue: Any, clock: ManualClock) -> None:
    """Contract: L7."""
    queue.enqueue("x")
    queue.pause(reason="maintenance", until=1060)
    assert queue.pause("a")
    assert queue.resume("a")

    stats = queue.stats()
    assert (stats.paused, stats.reason, stats.until) == (True, "maintenance", 1060)
    clock.set(1059.999999)
    assert queue.claim_one() is None
    clock.set(1060)
    assert claimed(queue) == ["x"]


def test_paused_queue_is_due_when_the_pause_ends(queue: Any) -> None:
    """Contract: L7, Q14."""
    queue.enqueue("later", delay=5)

    queue.pause(until=1060)
    assert queue.stats().next_due_at == 1060
    queue.pause()
    assert queue.stats().next_due_at is None
    queue.pause(until=1002)
    queue.resume()
    assert queue.stats().next_due_at == 1005


@pytest.mark.parametrize("scope", [(), ("a",)], ids=["queue", "group"])
def test_pause_and_resume_return_whether_they_changed_something(queue: Any, clock: ManualClock, scope: Any) -> None:
    """Contract: L7."""
    assert not queue.resume(*scope)
    assert queue.pause(*scope, until=1060)
    assert not queue.pause(*scope, until=1030)

    clock.set(1030)
    assert not queue.resume(*scope)
    assert queue.pause(*scope)
    assert queue.resume(*scope)


def test_group_without_jobs_can_be_paused(queue: Any) -> None:
    """The pause stays when the group has no jobs left. Contract: L7, L8."""
    assert queue.pause("a", reason="not yet")
    queue.enqueue("x", group="a")
    assert queue.claim_one() is None

    assert queue.purge(group="a") == 1
    (group,) = queue.groups()
    assert (group.name, group.jobs, group.paused, group.reason) == ("a", 0, True, "not yet")

    queue.enqueue("y", group="a")
    assert queue.claim_one() is None


def test_groups_can_be_filtered_by_pause(queue: Any, clock: ManualClock) -> None:
    """Contract: L7, Q14."""
    queue.enqueue_many([JobSpec(group, group=group) for group in ("a", "b", "c", "d")])
    queue.pause("b")
    clock.advance(5)
    for group, until in (("d", None), ("a", 1010), ("e", None)):
        queue.pause(group, until=until)
    queue.pause()
    clock.set(1010)

    groups = queue.groups(paused=True)

    assert [(group.name, group.jobs, group.since) for group in groups] == [
        ("b", 1, 1000),
        ("d", 1, 1005),
        ("e", 0, 1005),
    ]
    assert queue.groups(paused=True, limit=1, after="b") == groups[1:2]
    assert [group.since for group in queue.groups()] == [None, 1000, None, 1005, 1005]


def test_explain_shows_reason_and_end_of_a_pause(queue: Any) -> None:
    """Contract: L7, Q14."""
    job = queue.enqueue("x", group="a")
    queue.pause("a", reason="their API is down", until=1060)

    for explanation in (queue.explain(job), queue.explain(group="a")):
        assert not explanation.claimable
        assert "their API is down" in explanation.reason
        assert (explanation.since, explanation.until) == (1000, 1060)
        assert "resume('a')" in explanation.advice


def test_pauses_are_persisted(open_store: Callable[..., Any], store: Any) -> None:
    """Contract: L7."""
    queue = store.queue("mail")
    queue.enqueue_many([1, JobSpec(2, group="a")])
    queue.pause("a")
    later = open_store().queue("mail")

    assert claimed(later) == [1]
    assert later.resume("a")
    assert claimed(queue) == [2]


def test_paused_group_keeps_only_its_pause_after_its_last_job(queue: Any) -> None:
    """Contract: L8."""
    queue.enqueue("last", group="a")
    job = queue.claim_one()
    queue.pause("a")
    assert job.ack()

    assert [(group.name, group.jobs, group.last_claimed_at) for group in queue.groups()] == [("a", 0, None)]
