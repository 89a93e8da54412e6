"""The read-only poll with which idle workers find work."""

from __future__ import annotations

from typing import Any

import pytest

from conformance.suite.fixtures import claimed, drain
from rota import JobSpec
from rota.engines.protocol import Engine
from rota.testing.clock import ManualClock


def has_work(engine: Engine) -> bool:
    due = engine.poll(["mail"]).get("mail")
    return due is not None and due.due_at is not None and due.due_at <= due.now


def test_poll_omits_empty_queues(store: Any, engine: Engine) -> None:
    """Contract: X8."""
    for name in ("drained", "ready", "not polled"):
        store.queue(name).enqueue("x", group="a")
    drain(store.queue("drained"))

    assert list(engine.poll(["drained", "ready", "unknown"])) == ["ready"]
    assert engine.poll([]) == {}


@pytest.mark.parametrize("group", [None, "a"])
def test_poll_reports_when_a_delayed_job_is_due(engine: Engine, queue: Any, clock: ManualClock, group: Any) -> None:
    """Contract: X7."""
    queue.enqueue("x", group=group, delay=60)
    assert claimed(queue) == []

    assert engine.poll(["mail"])["mail"].due_at == 1_060_000_000
    clock.advance(60)
    assert has_work(engine)


@pytest.mark.parametrize("max_attempts", [1, 2])
def test_poll_reports_expired_leases_without_changing_them(
    engine: Engine, queue: Any, clock: ManualClock, max_attempts: int
) -> None:
    """Contract: X7, Q4."""
    queue.enqueue("x", max_attempts=max_attempts)
    queue.claim_one(visibility=10)
    before = queue.jobs()
    assert not has_work(engine)

    clock.advance(10.000001)

    assert has_work(engine)
    assert queue.jobs() == before


@pytest.mark.parametrize("scope", [(), ("a",)], ids=["queue", "group"])
def test_poll_waits_for_a_pause_to_end(engine: Engine, queue: Any, clock: ManualClock, scope: Any) -> None:
    """Contract: X7, L7."""
    queue.enqueue("x", group="a")
    queue.pause(*scope, until=1060)
    assert claimed(queue) == []

    assert not has_work(engine)
    clock.set(1060)
    assert has_work(engine)


@pytest.mark.parametrize(
    "limit", [{"max_running": 1}, {"ordered": True}, {"rate": "1/m"}, {"rate_per_group": "1/m"}], ids=str
)
def test_poll_notices_freed_capacity(store: Any, engine: Engine, clock: ManualClock, limit: Any) -> None:
    """Contract: X7, R3."""
    queue = store.queue("mail", **limit)
    queue.enqueue_many([JobSpec("x", group="a")] * 2)
    (job,) = queue.claim_batch("worker", 2)

    assert job.ack()
    clock.advance(60)

    assert has_work(engine)
