"""The limits of single groups, and the groups with the largest backlog. `tests/model` covers the combinations."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from rota import JobSpec
from rota.model import rules
from rota.records import GroupOverride
from rota.testing.clock import ManualClock


def claim_counts(queue: Any) -> Counter[str]:
    return Counter(job.group for job in queue.claim_batch("worker", 100))


@pytest.mark.parametrize("partitions", [None, 4])
def test_override_raises_or_lowers_the_concurrency_of_a_group(store: Any, partitions: int | None) -> None:
    """Contract: R7."""
    queue = store.queue("jobs", max_running_per_group=2, partitions=partitions)
    for group in "large", "small", "usual":
        queue.enqueue_many([JobSpec(n, group=group) for n in range(6)])
    store.configure("jobs", group="large", max_running=4)
    store.configure("jobs", group="small", max_running=1)

    assert claim_counts(queue) == {"large": 4, "small": 1, "usual": 2}
    assert queue.explain(group="large").reason == "its group is at capacity (4 of 4 running)"
    assert queue.groups()[1].reason == "its group is at capacity (1 of 1 running)"

    store.configure("jobs", group="small", max_running=None)
    assert claim_counts(queue) == {"small": 1}
    assert queue.overrides() == [GroupOverride("large", 4, None)]


def test_override_raises_or_lowers_the_rate_of_a_group(store: Any, clock: ManualClock) -> None:
    """Contract: R7."""
    queue = store.queue("jobs", rate_per_group="1/m")
    queue.enqueue_many([JobSpec(n, group=group) for n in range(9) for group in ("fast", "slow", "usual")])
    store.configure("jobs", group="fast", rate="1/s burst 3")
    store.configure("jobs", group="slow", rate="1/h")
    assert claim_counts(queue) == {"fast": 3, "slow": 1, "usual": 1}

    clock.advance(60)
    assert claim_counts(queue) == {"fast": 3, "usual": 1}
    explanation = queue.explain(group="slow")
    assert (explanation.reason, explanation.until) == ("its group is throttled to 1/h", 4599.9)

    store.configure("jobs", rate_per_group=None)
    assert claim_counts(queue) == {"usual": 7}
    store.configure("jobs", group="slow", rate=None)
    assert claim_counts(queue) == {"slow": 8}


def test_overridden_rate_recovers_after_the_clock_goes_back(store: Any, clock: ManualClock) -> None:
    """Contract: R7."""
    queue = store.queue("jobs")
    store.configure("jobs", group="a", rate="1/10s")
    queue.enqueue_many([JobSpec(n, group="a") for n in range(2)])
    clock.advance(500)
    assert claim_counts(queue) == {"a": 1}
    assert claim_counts(queue) == {}

    clock.set(1100)
    assert claim_counts(queue) == {}
    clock.advance(10)
    assert claim_counts(queue) == {"a": 1}


def test_override_needs_no_jobs_and_changes_one_limit_at_a_time(store: Any) -> None:
    """Contract: R7."""
    store.configure("jobs", group="a", max_running=3)
    store.configure("jobs", group="a", rate="500/s")
    assert store.queue("jobs").overrides() == [GroupOverride("a", 3, "500/s")]
    assert (store.queues(), store.queue("job").overrides(), store.limits()) == (["jobs"], [], [])

    store.configure("jobs", group="a", max_running=None, rate=None)
    assert (store.queue("jobs").overrides(), store.queues()) == ([], [])


def test_override_cannot_break_the_order_of_a_group(store: Any) -> None:
    """Contract: R7, L5."""
    store.configure("jobs", group="a", max_running=3)
    store.configure("jobs", ordered=True)
    store.queue("jobs").enqueue_many([JobSpec(n, group="a") for n in range(3)])
    assert claim_counts(store.queue("jobs")) == {"a": 1}

    with pytest.raises(ValueError, match="max_running must be 1, got 2"):
        store.configure("jobs", group="a", max_running=2)
    store.transport("events").publish("a", 1)
    with pytest.raises(ValueError, match="take no rate"):
        store.configure("events", group="a", rate="1/s")
    with pytest.raises(TypeError, match="on_dead cannot be set for one group"):
        store.configure("jobs", group="a", on_dead="pause")
    with pytest.raises(TypeError, match="group"):
        store.configure("jobs", group=None, max_running=1)


@pytest.mark.parametrize("ordered", [False, True])
def test_largest_groups_count_their_due_jobs_beyond_the_cap(sync_store: Any, clock: ManualClock, ordered: bool) -> None:
    """Contract: Q14."""
    queue, size = sync_store.queue("jobs", ordered=ordered), rules.GROUP_COUNT_LIMIT + 5
    queue.enqueue_many([JobSpec(n, group="large") for n in range(size)])
    queue.claim_one(visibility=3600)
    queue.enqueue_many([JobSpec(n, group="later", delay=60) for n in range(3)])
    queue.enqueue_many([JobSpec(1, group="b"), JobSpec(2, group="a"), JobSpec(3)])
    queue.pause("large")

    def largest(limit: int) -> list[tuple[str, int]]:
        return [(group.name, group.due) for group in queue.groups(largest=True, limit=limit)]

    assert largest(9) == [("large", size - 1), ("a", 1), ("b", 1)]
    clock.advance(60)
    assert largest(2) == [("large", size - 1), ("later", 3)]
    with pytest.raises(TypeError, match="largest cannot be combined"):
        queue.groups(largest=True, after="a")
