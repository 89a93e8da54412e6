"""What operations cost, and how long they keep others waiting (C8)."""

from __future__ import annotations

import asyncio
import gc
import inspect
import sys
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from rota.core.models import NewJob, Settlement
from rota.core.rules import CLEANUP_LIMIT, COUNT_LIMIT, DEFAULT_JOB_OPTIONS, GROUP_COUNT_LIMIT
from rota.engines.memory import limits
from rota.engines.memory.line import Line
from rota.engines.protocol import Engine, QueueEngine
from rota.testing import ManualClock
from support.wait import PATIENCE


def count_lines(operation: Callable[[], object]) -> int:
    """Return how many lines of Python run in an operation."""
    lines = 0

    def trace(frame: object, event: str, _: object) -> Any:
        nonlocal lines
        lines += event == "line"
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        operation()
    finally:
        sys.settrace(before)
    return lines


@pytest.mark.parametrize("options", [{}, {"max_running_per_group": 2}, {"ordered": True}, {"transport": True}])
def test_a_claim_and_its_ack_cost_the_same_behind_a_longer_backlog(engine: Engine, options: dict[str, Any]) -> None:
    """C8"""

    def cost(backlog: int) -> int:
        queue = engine.queue(f"{backlog}", options)
        queue.enqueue_many([NewJob(number, DEFAULT_JOB_OPTIONS, group=f"{number % 50}") for number in range(backlog)])

        def work() -> None:
            for _ in range(60):
                (claim,) = queue.claim("worker", 1, None, None)
                assert queue.settle([Settlement(claim, "ack")]) == [True]

        return count_lines(work)

    assert cost(10_000) <= cost(200)


@pytest.mark.parametrize("backlog", ["ready", "delayed", "running"])
def test_a_look_at_a_group_costs_the_same_with_any_number_of_jobs(engine: Engine, backlog: str) -> None:
    """Q14"""

    def cost(number: int) -> int:
        queue = engine.queue(f"{number}", {})
        queue.enqueue_many(
            [NewJob(1, DEFAULT_JOB_OPTIONS, group="one", delay=1 if backlog == "delayed" else None)] * number
        )
        if backlog == "running":
            queue.claim("worker", 50, None, None)

        def look() -> None:
            (group,) = queue.groups(10, None)
            assert (group.jobs, group.running) == (GROUP_COUNT_LIMIT, 50 if backlog == "running" else 0)
            queue.explain_input(None, "one")
            queue.explain_input(1, None)

        return count_lines(look)

    assert cost(2 * COUNT_LIMIT) < 1.1 * cost(COUNT_LIMIT)


class CountingLock:
    """A lock that counts for how many jobs it was held each time."""

    def __init__(self) -> None:
        self.rounds: list[int] = []

    def acquire(self, blocking: bool) -> bool:
        self.rounds.append(0)
        return True

    def release(self) -> None:
        pass

    def counted(self, method: Callable[..., None]) -> Callable[..., None]:
        def call(*arguments: Any) -> None:
            self.rounds[-1] += 1
            method(*arguments)

        return call


@pytest.mark.parametrize("expires", [1_000_000, None])
def test_cleaning_goes_in_rounds(
    engine: Engine, queue: QueueEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch, expires: int | None
) -> None:
    """C8: other threads get their turn after at most 1,000 expired or lapsed jobs."""
    stamp = DEFAULT_JOB_OPTIONS._replace(max_attempts=1)
    jobs = 3 * CLEANUP_LIMIT
    queue.enqueue_many([NewJob(number, stamp, expires=expires) for number in range(jobs)])
    if expires is None:
        assert len(queue.claim("worker", jobs, None, None)) == jobs
    queue.enqueue(NewJob("behind them", DEFAULT_JOB_OPTIONS))
    clock.advance(301)
    lock = engine.data.lock = CountingLock()  # type: ignore[attr-defined]
    monkeypatch.setattr(Line, "look_at", lock.counted(Line.look_at))
    monkeypatch.setattr(Line, "bury", lock.counted(Line.bury))

    assert [claim.payload for claim in queue.claim("worker", 1, None, None)] == ["behind them"]
    assert sum(lock.rounds) >= jobs
    assert max(lock.rounds) <= CLEANUP_LIMIT


def test_the_payload_of_an_acked_job_is_released(queue: QueueEngine) -> None:
    """T6: until then, the published object itself is handed out."""

    class Event:
        pass

    event = Event()
    queue.enqueue(NewJob(event, DEFAULT_JOB_OPTIONS))
    claims = queue.claim("worker", 1, None, None)
    assert claims[0].payload is event

    released = weakref.ref(event)
    assert queue.settle([Settlement(claims.pop(), "ack")]) == [True]
    del event
    gc.collect()
    assert released() is None


def test_an_event_loop_goes_on_while_an_operation_waits(engine: Engine, queue: QueueEngine) -> None:
    """C11: an operation runs at once, unless another thread keeps the store busy."""
    entered, leave = threading.Event(), threading.Event()
    busy = engine.queue("busy", {})

    def occupy(lock: threading.Lock) -> None:
        with lock:
            entered.set()
            leave.wait(PATIENCE)

    async def main() -> int:
        ticks = 0
        waiting = asyncio.ensure_future(engine.call_async(queue.enqueue, NewJob(1, DEFAULT_JOB_OPTIONS)))
        while ticks < 3:
            await asyncio.sleep(0)
            ticks += 1
        assert not waiting.done()
        leave.set()
        return await waiting

    with ThreadPoolExecutor(1) as other_thread:
        # The frame of an operation in a module of the engines shows that the lock is in use.
        code: dict[str, Any] = {"__name__": "rota.engines.pretended", "occupy": occupy}
        exec("def operation(lock):\n    occupy(lock)", code)
        done = other_thread.submit(code["operation"], engine.data.lock)  # type: ignore[attr-defined]
        assert entered.wait(30)
        assert asyncio.run(main()) == queue.get(1).id  # type: ignore[union-attr]
        done.result(30)
    assert busy.stats().pending == 0


def test_a_queue_without_limits_pays_nothing_for_them(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    """R5"""
    limited, queue = engine.queue("limited", {"rate": "1/h"}), engine.queue("queue", {})
    for one in (limited, queue):
        one.enqueue_many(
            [NewJob(number, DEFAULT_JOB_OPTIONS, group="a" if number % 2 else None) for number in range(9)]
        )
    for name, value in vars(limits).items():
        if inspect.isfunction(value):
            monkeypatch.setattr(limits, name, None)

    assert queue.settle([Settlement(claim, "ack") for claim in queue.claim("worker", 9, None, None)]) == [True] * 9
    with pytest.raises(TypeError):
        limited.claim("worker", 1, None, None)
