"""The cost of an operation does not grow with the backlog (C8), counted in steps of SQLite's virtual machine."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import pytest

from engines.sqlite.jobs import HOUR, JOB, SECOND, ack, claim_one, job
from rota.core.models import Claim, JobFilter, Settlement
from rota.core.rules import CLEANUP_LIMIT, DEFAULT_JOB_OPTIONS, GROUP_COUNT_LIMIT
from rota.engines.sqlite import SqliteEngine
from rota.engines.sqlite.finding import FEW
from rota.engines.sqlite.queue import SqliteQueue
from rota.testing import ManualClock

SMALL, LARGE = 200, 1_200
# A deeper tree costs a few comparisons more, which are no steps of their own.
GROWTH = 1.1
ONE_ATTEMPT = DEFAULT_JOB_OPTIONS._replace(max_attempts=1)


def count_steps(engine: SqliteEngine, action: Callable[[], Any]) -> int:
    count = 0

    def step() -> None:
        nonlocal count
        count += 1

    engine.queues()
    connections = [cursor.connection for cursor in (engine.writer._cursor, engine._reader._cursor) if cursor]
    for connection in connections:
        connection.set_progress_handler(step, 1)
    action()
    for connection in connections:
        connection.set_progress_handler(None, 1)
    assert count > 0
    return count


def fill(queue: SqliteQueue, clock: ManualClock, backlog: str, number: int) -> None:
    """Enqueue a backlog in front of, or around, one job that can be claimed."""
    if backlog == "delayed":
        queue.enqueue_many([job(delay=HOUR, priority=9)] * number)
    elif backlog == "expired":
        queue.enqueue_many([job(expires=SECOND, priority=9)] * number)
        clock.advance(2)
    elif backlog == "keyed":
        queue.enqueue_many([job(key=str(key)) for key in range(number)])
    elif backlog == "one group":
        queue.enqueue_many([job(group="one")] * number)
    elif backlog == "groups":
        queue.enqueue_many([job(group=f"group {number}") for number in range(number)])
    else:
        queue.enqueue_many([job(stamp=ONE_ATTEMPT if backlog == "without attempts" else DEFAULT_JOB_OPTIONS)] * number)
        if backlog != "ready":
            visibility = HOUR if backlog == "running" else SECOND
            assert len(queue.claim("worker", number, visibility, None)) == number
            clock.advance(0 if backlog == "running" else 2)
    queue.enqueue(JOB)


BACKLOGS = ["ready", "delayed", "running", "expired", "lapsed", "without attempts", "keyed", "one group", "groups"]


@pytest.mark.parametrize("limit", [None, 1, 3])
@pytest.mark.parametrize("backlog", BACKLOGS)
def test_claim_and_ack_cost_the_same_with_any_backlog(
    engine: SqliteEngine, clock: ManualClock, backlog: str, limit: int | None
) -> None:
    """C8"""
    costs = []
    for number in (SMALL, LARGE):
        queue = engine.queue(f"queue {number}", {} if limit is None else {"max_running_per_group": limit})
        fill(queue, clock, backlog, number)
        # The claims that meet lapsed or expired jobs clean them in rounds, once.
        for _ in range(LARGE // CLEANUP_LIMIT + 2):
            queue.enqueue(JOB)
            ack(queue, claim_one(queue))
        costs.append(count_steps(engine, lambda queue=queue: ack(queue, claim_one(queue))))

    assert costs[1] <= costs[0] * GROWTH


OPERATIONS: dict[str, Callable[[SqliteQueue, Sequence[Claim]], Any]] = {
    "enqueue": lambda queue, _: queue.enqueue(JOB),
    "enqueue with a key": lambda queue, _: queue.enqueue(job(key="key")),
    "enqueue in a group": lambda queue, _: queue.enqueue(job(group="one")),
    "heartbeat": lambda queue, claims: queue.heartbeat(claims[:1], None),
    "retry": lambda queue, claims: queue.settle([Settlement(claims[0], "retry", delay=SECOND, error="broken")]),
    "fail": lambda queue, claims: queue.settle([Settlement(claims[0], "fail", error="broken")]),
    "release": lambda queue, claims: queue.settle([Settlement(claims[0], "release")]),
    "ack several": lambda queue, claims: ack(queue, *claims),
    "cancel": lambda queue, claims: queue.cancel(claims[0].id),
    "next_due": lambda queue, _: queue.next_due(),
    "get": lambda queue, claims: queue.get(claims[0].id),
    "peek": lambda queue, _: queue.peek(10),
    "explain_input": lambda queue, _: queue.explain_input(None, "one"),
    "pause": lambda queue, _: queue.pause("one", None, None),
}


def test_other_operations_cost_the_same_with_any_backlog(engine: SqliteEngine, clock: ManualClock) -> None:
    """C8"""
    costs: list[dict[str, int]] = []
    for number in (SMALL, LARGE):
        queue = engine.queue(f"queue {number}", {})
        for backlog in ("ready", "delayed", "one group"):
            fill(queue, clock, backlog, number)
        costs.append({})
        for name, operation in OPERATIONS.items():
            claims = queue.claim("worker", 10, None, None)
            queue.stats()
            costs[-1][name] = count_steps(engine, partial(operation, queue, claims))
        queue.purge(JobFilter())

    assert [name for name in OPERATIONS if costs[1][name] > costs[0][name] * GROWTH] == [], costs


def test_a_page_of_jobs_reads_a_bounded_number_of_entries(engine: SqliteEngine) -> None:
    """C8, Q14: also if the jobs of another queue come first."""
    first, second = engine.queue("first", {}), engine.queue("second", {})
    first.enqueue_many([JOB] * (2 * FEW))
    second.enqueue_many([JOB] * FEW)
    for queue in (first, second):
        assert count_steps(engine, lambda queue=queue: queue.jobs(JobFilter(), 10, None)) < 20 * FEW
    assert second.horizon(None) is None


def test_a_page_of_a_task_that_has_no_jobs_costs_the_same_with_any_backlog(engine: SqliteEngine) -> None:
    """C8, Q14"""
    queue, costs = engine.queue("mail", {}), []

    def look() -> None:
        assert queue.jobs(JobFilter(name="none", last=queue.horizon(None)), 10, None) == []

    for _ in range(2):
        queue.enqueue_many([JOB] * (FEW + 1))
        costs.append(count_steps(engine, look))
    assert costs[1] <= costs[0] * GROWTH


@pytest.mark.parametrize(
    "backlog",
    ["ready", "lapsed", *(pytest.param(name, marks=pytest.mark.long) for name in ("delayed", "expired", "running"))],
)
def test_a_look_at_a_group_costs_the_same_with_any_number_of_jobs(
    engine: SqliteEngine, clock: ManualClock, backlog: str
) -> None:
    """Q14"""
    costs = []
    for number in (2 * GROUP_COUNT_LIMIT, 4 * GROUP_COUNT_LIMIT):
        queue = engine.queue(f"queue {number}", {})
        delay, expires = HOUR if backlog == "delayed" else None, SECOND if backlog == "expired" else None
        ids = queue.enqueue_many([job(group="one", delay=delay, expires=expires)] * number)
        if backlog in ("running", "lapsed"):
            assert len(queue.claim("worker", number, HOUR if backlog == "running" else SECOND, None)) == number
        clock.advance(2)
        looks: list[Callable[[], Any]] = [
            lambda queue=queue: queue.groups(10, None),
            lambda queue=queue: queue.explain_input(None, "one"),
            lambda queue=queue, ids=ids: queue.explain_input(ids[-1], None),
        ]
        costs.append([count_steps(engine, look) for look in looks])
        assert queue.groups(10, None)[0].jobs == GROUP_COUNT_LIMIT

    assert all(later <= earlier * GROWTH for earlier, later in zip(*costs, strict=True)), costs


@pytest.mark.parametrize("backlog", ["one group", "groups", "leased", "parked", "below the floor"])
def test_a_transport_costs_the_same_with_any_backlog(engine: SqliteEngine, backlog: str) -> None:
    """T2, C8"""
    costs = []
    for number in (SMALL, LARGE):
        transport = engine.queue(f"transport {number}", {"transport": True})
        floor = 1 if backlog == "below the floor" else None
        transport.enqueue_many([job(group="one" if backlog == "one group" else f"group {n}") for n in range(number)])
        if backlog in ("leased", "parked"):
            leases = transport.claim("worker", number, HOUR, None)
            assert len(leases) == number
            if backlog == "parked":
                transport.settle([Settlement(lease, "retry", delay=HOUR) for lease in leases])
        transport.enqueue_many([job(group="urgent", priority=5)] * 5)

        def cycle(transport: SqliteQueue = transport, floor: int | None = floor) -> None:
            ack(transport, *transport.claim("worker", 1, SECOND, floor))

        cycle()
        costs.append(count_steps(engine, cycle))

    assert costs[1] <= costs[0] * GROWTH


def test_an_idle_look_is_a_handful_of_probes(engine: SqliteEngine) -> None:
    """X8"""
    queue = engine.queue("queue", {})
    queue.enqueue_many([job(delay=HOUR)] * LARGE)
    queue.claim("worker", 1, None, None)

    assert count_steps(engine, lambda: queue.claim("worker", 1, None, None)) < 200


@pytest.mark.parametrize("backlog", ["expired", "without attempts"])
def test_cleaning_goes_in_rounds_of_a_transaction_each(engine: SqliteEngine, clock: ManualClock, backlog: str) -> None:
    """C8: other writers never wait for more than 1,000 jobs, and no batch comes back short."""
    queue = engine.queue("queue", {})
    fill(queue, clock, backlog, 3 * CLEANUP_LIMIT)
    queue.enqueue_many([JOB] * 9)
    statements: list[str] = []
    assert engine.writer._cursor is not None
    engine.writer._cursor.connection.set_trace_callback(statements.append)

    assert len(queue.claim("worker", 10, None, None)) == 10

    assert statements.count("COMMIT") >= 3
    rounds = "\n".join(statements).split("COMMIT")
    assert max(text.count("stage, running, place") for text in rounds) <= CLEANUP_LIMIT


@pytest.mark.parametrize("options", [{}, {"ordered": True}, {"transport": True}], ids=["queue", "ordered", "transport"])
def test_a_claim_does_not_write_the_payload_again(engine: SqliteEngine, options: dict[str, Any]) -> None:
    queue = engine.queue("queue", options)
    large = '"' + "x" * 1_000_000 + '"'
    # The ids 0 and 1 are stored in fewer bytes than all others.
    queue.cancel(queue.enqueue(job(group="first")))
    queue.enqueue_many([job(large, group="one"), job(large, group="one"), job(large, group="two")])
    size = engine.writer.checkpointer.log_size()

    # The second claim needs the job that has stepped in after the first one.
    ack(queue, claim_one(queue))
    queue.claim("worker", 2, None, None)

    assert engine.writer.checkpointer.log_size() - size < 200_000


def test_a_queue_without_limits_pays_nothing_for_them(engine: SqliteEngine) -> None:
    """R5"""
    engine.define_limit("shared", 5, "60/m")
    engine.queue("limited", {"limits": ["shared"], "rate_per_group": "1/s"}).enqueue_many([job(group="one")] * 2)
    queue = engine.queue("queue", {})
    queue.enqueue_many([job(group="one"), JOB])
    engine.queues()
    statements: list[str] = []
    assert engine.writer._cursor is not None
    engine.writer._cursor.connection.set_trace_callback(statements.append)

    ack(queue, claim_one(queue))
    assert queue.settle([Settlement(claim_one(queue), "retry", delay=SECOND)]) == [True]

    assert statements
    assert not [statement for statement in statements if re.search("rota_limit|rota_group_starts", statement)]


@pytest.mark.parametrize("number", [LARGE, pytest.param(100_000, marks=pytest.mark.long)])
def test_rates_of_groups_cost_little_however_many_groups_there_are(engine: SqliteEngine, number: int) -> None:
    """R3"""
    costs = []
    for options in ({}, {"rate_per_group": "1/s"}):
        queue = engine.queue(f"queue {options}", options)
        queue.enqueue_many([job(group=f"group {group}") for group in range(number)])
        queue.claim("worker", 100, None, None)
        costs.append(count_steps(engine, lambda queue=queue: queue.claim("worker", 1, None, None)))

    assert costs[1] <= 2 * costs[0]
