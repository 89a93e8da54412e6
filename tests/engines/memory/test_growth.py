"""A store that runs for months needs no more memory than its jobs."""

from __future__ import annotations

import gc
from typing import Any

import rota
from rota.testing import ManualClock


def test_jobs_that_have_ended_leave_nothing() -> None:
    """The clock of the test stands still, so nothing is cleaned because time passes. Contract: C8, L8."""
    with rota.open("memory://", clock=ManualClock()) as store:
        queue = store.queue("mail", max_running_per_group=2)
        work(queue, 500)
        before = count_objects()

        work(queue, 2000)

        assert count_objects() - before < 1000


def work(queue: Any, rounds: int) -> None:
    """End jobs in several ways, each with a group, a key and often a priority of its own."""
    for number in range(rounds):
        for end in ("ack", "fail", "cancel"):
            id = queue.enqueue(
                end, group=f"{end} {number}", unique_key=f"{end} {number}", unique_for=0, priority=number % 500
            )
            if end != "cancel":
                job = queue.claim_one("worker")
                assert job.heartbeat(number + 1)
                assert job.retry(delay=0)
                assert getattr(queue.claim_one("worker"), end)()
            else:
                assert queue.cancel(id)
    assert queue.purge() == rounds


def count_objects() -> int:
    gc.collect()
    return len(gc.get_objects())
