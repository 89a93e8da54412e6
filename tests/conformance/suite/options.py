"""Queue options are persisted and apply to every handle."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from conformance.suite.fixtures import claimed, drain
from rota import JobSpec

JOBS = [JobSpec(n, group="a") for n in (1, 2, 3)]


def test_handle_stores_its_options_and_later_ones_inherit_them(open_store: Callable[..., Any], store: Any) -> None:
    """Contract: L9."""
    store.queue("jobs", max_running_per_group=2).enqueue_many(JOBS)

    assert claimed(store.queue("jobs")) == [1, 2]
    assert open_store().queue("jobs").claim_one() is None


def test_handle_that_only_reads_stores_nothing(store: Any) -> None:
    """Contract: L9."""
    assert store.queue("jobs", max_running_per_group=1).jobs() == []

    assert store.queues() == []
    store.queue("jobs", max_running_per_group=2).enqueue_many(JOBS)
    assert claimed(store.queue("jobs")) == [1, 2]


def test_conflict_names_both_values(store: Any) -> None:
    """Contract: L9."""
    store.queue("jobs", max_running_per_group=2, on_dead="pause").enqueue_many(JOBS)

    with pytest.raises(ValueError, match=r"max_running_per_group=2.*max_running_per_group=3"):
        store.queue("jobs", max_running_per_group=3).enqueue("x")
    with pytest.raises(ValueError, match=r"on_dead='pause'.*on_dead='continue'"):
        store.queue("jobs", on_dead="continue").claim_one()

    assert claimed(store.queue("jobs", max_running_per_group=2)) == [1, 2]


def test_configure_changes_options_while_jobs_run(store: Any) -> None:
    """Existing handles see the change, and `None` restores the default. Contract: L9."""
    queue = store.queue("jobs", max_running_per_group=1)
    queue.enqueue_many([JobSpec(n, group="a") for n in range(9)])
    running = queue.claim_batch("worker", 9)
    assert [job.payload for job in running] == [0]

    store.configure("jobs", max_running_per_group=3)
    running += queue.claim_batch("worker", 9)
    assert [job.payload for job in running] == [0, 1, 2]

    store.configure("jobs", max_running_per_group=2)
    assert running[0].ack()
    assert queue.claim_one() is None
    assert running[1].ack()
    assert claimed(queue) == [3]

    store.configure("jobs", max_running_per_group=None)
    assert claimed(queue) == [4, 5, 6, 7, 8]


def test_configure_changes_options_of_a_handle_that_is_used_in_transactions(store: Any) -> None:
    """Contract: L9, X1."""
    queue = store.queue("jobs", max_running_per_group=1)
    with store.transaction() as tx:
        queue.enqueue(1, group="a", tx=tx)
    store.configure("jobs", max_running_per_group=2)

    with store.transaction() as tx:
        queue.enqueue(2, group="a", tx=tx)
    queue.enqueue(3, group="a")

    assert claimed(queue) == [1, 2]


@pytest.mark.parametrize("limit", [5, None])
def test_configure_changes_options_of_a_handle_that_enqueues_batches(store: Any, limit: int | None) -> None:
    """Contract: L9, B1."""
    queue = store.queue("jobs", max_running=1)
    queue.enqueue(1)
    store.configure("jobs", max_running=limit)

    queue.start_batch([JobSpec(2)], then=JobSpec("last"))
    with store.transaction() as tx:
        queue.start_batch([JobSpec(3)], then=JobSpec("last"), tx=tx)

    assert claimed(queue) == [1, 2, 3]


def test_ordered_can_change_only_while_the_queue_has_no_jobs(store: Any) -> None:
    """Finished jobs do not count. Contract: L9."""
    queue = store.queue("jobs")
    queue.enqueue_many(JOBS)

    with pytest.raises(ValueError, match="ordered"):
        store.configure("jobs", ordered=True)
    with pytest.raises(ValueError, match="ordered"):
        store.queue("jobs", ordered=True).enqueue("x")
    assert drain(queue) == [1, 2, 3]
    queue.enqueue_many([JobSpec("done", keep_done=60), "dead"])
    assert queue.claim_one().ack()
    assert queue.claim_one().fail()

    store.configure("jobs", ordered=True)
    queue.enqueue_many(JOBS)
    assert claimed(queue) == [1]
