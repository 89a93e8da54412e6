"""The caller's own connection as ``tx=`` (X4): what holds for every library."""

from __future__ import annotations

from typing import Any

import pytest

import rota
from rota.errors import LeaseLost

from .libraries import Caller


def payloads(queue: Any) -> list[Any]:
    return [job.payload for job in queue.jobs()]


def test_job_and_effect_commit_together(queue: Any, caller: Caller) -> None:
    caller.begin()
    caller.execute("CREATE TABLE effects (number bigint PRIMARY KEY)")
    caller.commit()
    caller.begin()
    caller.execute("INSERT INTO effects VALUES (1)")
    queue.enqueue("first", tx=caller.tx)
    queue.enqueue_many(["second", "third"], tx=caller.tx)
    assert payloads(queue) == []
    caller.commit()

    assert payloads(queue) == ["first", "second", "third"]
    caller.begin()
    with pytest.raises(Exception, match=r"(?i)unique"):
        caller.execute("INSERT INTO effects VALUES (1)")
    caller.rollback()


def test_rollback_leaves_nothing(queue: Any, caller: Caller) -> None:
    queue.enqueue("stays")
    job = queue.claim_one("worker")

    caller.begin()
    queue.enqueue("gone", tx=caller.tx)
    assert job.ack(tx=caller.tx)
    caller.rollback()

    assert payloads(queue) == ["stays"]
    assert job.ack()


def test_savepoint_undoes_what_came_after_it(queue: Any, caller: Caller) -> None:
    caller.begin()
    queue.enqueue("before", tx=caller.tx)
    undo = caller.savepoint()
    queue.enqueue("undone", tx=caller.tx)
    undo()
    queue.enqueue("after", tx=caller.tx)
    caller.commit()

    assert payloads(queue) == ["before", "after"]


def test_every_settlement_joins_the_transaction(queue: Any, caller: Caller) -> None:
    queue.enqueue_many(range(5))
    jobs = queue.claim_batch("worker", 5)

    caller.begin()
    assert jobs[0].heartbeat(60, tx=caller.tx)
    assert jobs[0].ack(tx=caller.tx)
    assert jobs[1].retry("later", delay=60, tx=caller.tx)
    assert jobs[2].fail("broken", tx=caller.tx)
    assert jobs[3].release(tx=caller.tx)
    assert queue.ack_batch(jobs[4:], "worker", tx=caller.tx) == 1
    caller.commit()

    assert [(job.payload, job.state) for job in queue.jobs()] == [(1, "pending"), (2, "dead"), (3, "pending")]


def test_schedules_join_the_transaction(store: Any, caller: Caller) -> None:
    """Contract: S4, X4."""
    schedules = store.schedules
    caller.begin()
    schedules.put("gone", 60, rota.JobSpec("x"), tx=caller.tx)
    caller.rollback()
    assert schedules.list() == []

    caller.begin()
    schedules.put("bill-ada", "0 6 1 * *", rota.JobSpec("ada", queue="bills"), tz="Europe/Prague", tx=caller.tx)
    job = schedules.run_now("bill-ada", tx=caller.tx)
    schedules.pause("bill-ada", reason="trial", tx=caller.tx)
    caller.commit()
    assert schedules.get("bill-ada").reason == "trial"
    assert schedules.get("bill-ada").last_job == job == store.queue("bills").jobs()[0].id


def test_lost_claim_raises(queue: Any, caller: Caller) -> None:
    """Contract: X3."""
    queue.enqueue("job")
    job = queue.claim_one("worker")
    assert job.ack()

    caller.begin()
    with pytest.raises(LeaseLost):
        job.ack(tx=caller.tx)
    caller.rollback()


def test_commit_wakes_waiting_claims(store: Any, queue: Any, caller: Caller) -> None:
    """Contract: X7. A rollback wakes nobody."""
    woken: list[str] = []
    store.session.notifier.wake = woken.append

    caller.begin()
    queue.enqueue("job", tx=caller.tx)
    caller.rollback()
    caller.begin()
    queue.enqueue("job", tx=caller.tx)
    assert woken == []
    caller.commit()

    assert woken == (["q:mail"] if caller.reports_commits else [])
