"""The cost of operations does not grow with the backlog (C8, Q14)."""

import sys
from collections.abc import Callable
from typing import Any

import pytest

import rota
from rota import JobSpec


def count_lines(operation: Callable[[], object]) -> int:
    """Return how many lines of Python an operation executes."""
    lines = 0

    def trace(frame: object, event: str, _: object) -> Any:
        nonlocal lines
        lines += event == "line"
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        operation()
    finally:
        sys.settrace(previous)
    return lines


@pytest.mark.long
@pytest.mark.parametrize(
    "options", [{}, {"max_running_per_group": 2}, {"ordered": True}, {"max_running": 5}, "transport"], ids=str
)
def test_job_cycle_cost_is_independent_of_the_backlog(store: rota.Store, options: Any) -> None:
    def cost(backlog: int) -> int:
        if options == "transport":
            store.transport(str(backlog)).publish("0", "first")
        queue = store.queue(str(backlog), **({} if options == "transport" else options))
        queue.enqueue_many(JobSpec(n, group=str(n // 4)) for n in range(backlog))

        def work() -> None:
            for _ in range(60):
                queue.enqueue("new", group="new")
                assert queue.claim_one().ack()

        return count_lines(work)

    assert cost(10_000) < 1.1 * cost(400)


@pytest.mark.parametrize("delay", [None, 60])
def test_inspection_cost_is_independent_of_the_backlog(store: rota.Store, delay: int | None) -> None:
    def cost(backlog: int) -> int:
        queue = store.queue(str(backlog))
        ids = queue.enqueue_many([JobSpec(1, group="a", delay=delay)] * backlog)
        queue.claim_batch("worker", 50)
        return count_lines(lambda: (queue.groups(), queue.explain(ids[-1]), queue.stats(), queue.peek(), queue.jobs()))

    assert cost(12_000) < 1.1 * cost(2_000)
