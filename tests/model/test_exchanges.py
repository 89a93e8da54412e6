"""Exchanges in which nothing else is ready, so that an engine may lease the groups' next jobs directly."""

from __future__ import annotations

from typing import Any

import pytest

from model.adapter import Clock
from model.checker import Checker, Step
from rota.engines.protocol import Engine

NEXT_JOBS: dict[str, dict[str, Any]] = {
    "plain": {},
    "delayed": {"delay": 5},
    "expired": {"expires": 1},
    "urgent": {"priority": 5},
    "below the floor": {"priority": -1},
    "last attempt": {"max_attempts": 1},
    "kept": {"keep_done": 5},
    "unique": {"unique_key": "k"},
}
EVENTS = {
    "paused group": Step("pause", (), {"group": "b"}),
    "paused queue": Step("pause"),
    "cancelled": Step("cancel", (6,)),
    "lost lease": Step("cancel", (4,)),
    "expired leases": Step("at", (20,)),
    "new group": Step("enqueue", (20,), {"group": "c"}),
    "ungrouped job": Step("enqueue", (20,), {"priority": 1}),
    "due timer": Step("enqueue", (20,), {"delay": 1}),
    "longer group": Step("enqueue", (20,), {"group": "a"}),
    "limit": Step("configure", (), {"max_running": 1}),
    "workflow": Step("start_workflow", (4,)),
}


def ordered_queue(engine: Engine, clock: Clock, job_6: dict[str, Any]) -> Checker:
    """Return a queue with jobs 1 to 9 in two groups, just after an exchange has leased jobs 3 and 4."""
    queue = Checker(engine, clock, {"ordered": True})
    queue.enqueue_many(*({"job": n, "group": "ba"[n % 2], **(job_6 if n == 6 else {})} for n in range(1, 10)))
    queue.claim("ada", n=2)
    queue.exchange(2, 1, n=2)
    return queue


def finish(queue: Checker) -> None:
    """Go on from whatever the last exchange has left, to see that the groups' order, sizes and turns are intact."""
    queue.inspect()
    for _ in range(3):
        running = [queue.expected.labels[job.id] for job in queue.model.live() if queue.model.is_running(job)]
        queue.exchange(*running, n=5)
    queue.resume()
    queue.resume(group="b")
    queue.at(100)
    queue.claim("ada", n=5)
    queue.inspect()


@pytest.mark.parametrize("name", NEXT_JOBS)
def test_next_job_needs_care(engine: Engine, clock: Clock, name: str) -> None:
    """K1, L1, L5"""
    queue = ordered_queue(engine, clock, NEXT_JOBS[name])
    queue.at(2)
    queue.exchange(3, 4, n=1, prefetch=5, min_priority=0)
    finish(queue)


@pytest.mark.parametrize("name", EVENTS)
def test_queue_changes_between_exchanges(engine: Engine, clock: Clock, name: str) -> None:
    """L1, L5, L6"""
    queue = ordered_queue(engine, clock, {})
    queue.play(EVENTS[name])
    queue.at(max(clock.time - clock.start, 2))
    queue.exchange(3, 4, n=5)
    finish(queue)


def test_workflow_that_holds_its_group_hides_no_earlier_job(engine: Engine, clock: Clock) -> None:
    """L5"""
    queue = Checker(engine, clock, {"ordered": True})
    queue.enqueue_many(*({"job": number, "group": "a"} for number in (1, 2, 3)))
    queue.claim("ada")
    queue.settle({"outcome": "fail", "job": 1})
    queue.claim("ada")
    queue.hold_group(2)
    queue.redrive(1)
    queue.settle({"outcome": "release", "job": 2})
    queue.claim("ada")
    finish(queue)
