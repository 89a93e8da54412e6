"""An operation that an exception cuts off has happened completely or not at all, and the store goes on (C11)."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from typing import Any

import pytest

from engines.interrupts.conftest import ENGINES
from engines.interrupts.operations import ALL, LIMITS, OPERATIONS, Store, job, new_batch, prepare
from engines.interrupts.tracing import call_at_line, interrupt_at_line
from rota.core.models import JobRow, NewTally, ScheduleRow, Settlement, WorkerReport
from rota.engines.protocol import Engine
from support.wait import until

# Only a thread that waits for ever exceeds it.
PATIENCE = 30
# What a worker does all the time: interrupted at every line. In memory they run always, everything else is a long test.
FREQUENT = ("enqueue", "claim", "ack", "settle")


@pytest.mark.parametrize(
    ("engine", "name"),
    [
        pytest.param(engine, name, marks=() if name in FREQUENT and engine == "memory" else pytest.mark.long)
        for engine in ENGINES
        for name in OPERATIONS
    ],
    indirect=["engine"],
)
def test_an_interrupted_operation_has_happened_completely_or_not_at_all(engine: Engine, name: str) -> None:
    """C11"""
    operation = OPERATIONS[name]
    limits = LIMITS if name == "claim with limits" else None
    untouched = look(prepare(engine, "untouched", limits))
    complete = look_after(engine, "complete", operation, limits)
    outcomes = [untouched, complete]
    if name.startswith("claim"):
        # An interrupted claim may also have released its jobs.
        outcomes.append(look_after(engine, "released", lambda store: release(store, operation), limits))
    # The others have many lines with SQL, so they are interrupted at every fifth one.
    step = 5 if engine.durable and name not in FREQUENT else 1
    with ThreadPoolExecutor(1) as other_thread:
        for line in count(1, step):
            store = prepare(engine, f"line {line}", limits)
            if not interrupt_at_line(line, partial(operation, store)):
                break
            other_thread.submit(engine.queue("other", {}).enqueue, job("it works")).result(PATIENCE)
            assert look(store) in outcomes, f"interrupted at line {line}"
    assert line > 5
    assert look(store) == complete


def test_a_listener_can_start_at_any_moment_while_another_one_stops(engine: Engine) -> None:
    """X6"""
    started: list[Any] = []
    for line in count(1):
        stopping = engine.subscribe("news")
        if not call_at_line(line, lambda: started.append(engine.subscribe("news")), stopping.close):
            break
        engine.notify("news", "hello")
        assert until(started[-1].take) == ["hello"]


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_a_read_does_not_see_what_an_interrupted_operation_has_begun(engine: Engine) -> None:
    """C11, B1, S1, W2"""
    store, batches, schedules = prepare(engine, "mail"), engine.batches, engine.schedules
    report = WorkerReport("worker", "{}", ["empty"], [NewTally("mail", None, 1, 0, 0, 0)])

    def look_at_all() -> Any:
        watched = (
            engine.watching.workers()[1],
            engine.watching.tallies(None, 60, True),
            engine.watching.backlogs(None, 60),
        )
        return batches.find(None, 1000, None), schedules.page(1000, None), schedules.read("daily"), watched

    for operation in (
        lambda: store.queue.enqueue_batch([job("new")], new_batch("mail")),
        lambda: schedules.replace("daily", None, ScheduleRow("daily", 0, "mail", "", False, 0, 0), []),
        lambda: engine.watching.report(report),
    ):
        for line in count(1):
            if not interrupt_at_line(line, operation):
                break
            seen = look_at_all()
            store.queue.enqueue(job("next"))
            assert look_at_all() == seen, f"interrupted at line {line}"


def look_after(
    engine: Engine, name: str, operation: Callable[[Store], object], limits: dict[str, Any] | None = None
) -> Any:
    store = prepare(engine, name, limits)
    operation(store)
    return look(store)


def release(store: Store, claim: Callable[[Store], Any]) -> None:
    store.queue.settle([Settlement(claim, "release") for claim in claim(store)])


def look(store: Store) -> Any:
    """Return all that can be seen of a queue, and the order in which its jobs are handed out in the end."""
    queue = store.queue
    rows = [describe(row) for row in queue.jobs(ALL, 100, None)]
    stats = queue.stats()
    groups = [(group.name, group.jobs, group.running, group.suspension) for group in queue.groups(100, None)]
    line = [claim.payload for claim in queue.claim("last", 100, None, None)]
    return rows, stats[:4], groups, line


def describe(row: JobRow) -> JobRow:
    """Leave out what is different in each queue."""
    return row._replace(id=0, releases=0, batch=row.batch and 1)
