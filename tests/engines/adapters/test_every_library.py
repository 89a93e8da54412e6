"""Behaviour of `tx=` that is common to all database libraries. Contract: X4."""

from __future__ import annotations

from typing import Any

import pytest

import rota
from rota.errors import LeaseLost

from .libraries import Application


def payloads(queue: Any) -> list[Any]:
    return [job.payload for job in queue.jobs()]


def test_job_and_effect_commit_together(queue: Any, application: Application) -> None:
    application.begin()
    application.execute("CREATE TABLE effects (number bigint PRIMARY KEY)")
    application.commit()
    application.begin()
    application.execute("INSERT INTO effects VALUES (1)")
    queue.enqueue("first", tx=application.tx)
    queue.enqueue_many(["second", "third"], tx=application.tx)
    assert payloads(queue) == []
    application.commit()

    assert payloads(queue) == ["first", "second", "third"]
    application.begin()
    with pytest.raises(Exception, match=r"(?i)unique"):
        application.execute("INSERT INTO effects VALUES (1)")
    application.rollback()


def test_rollback_leaves_nothing(queue: Any, application: Application) -> None:
    queue.enqueue("stays")
    job = queue.claim_one("worker")

    application.begin()
    queue.enqueue("gone", tx=application.tx)
    assert job.ack(tx=application.tx)
    application.rollback()

    assert payloads(queue) == ["stays"]
    assert job.ack()


def test_savepoint_rollback_discards_later_jobs(queue: Any, application: Application) -> None:
    application.begin()
    queue.enqueue("before", tx=application.tx)
    undo = application.savepoint()
    queue.enqueue("undone", tx=application.tx)
    undo()
    queue.enqueue("after", tx=application.tx)
    application.commit()

    assert payloads(queue) == ["before", "after"]


def test_every_settlement_joins_the_transaction(queue: Any, application: Application) -> None:
    queue.enqueue_many(range(5))
    jobs = queue.claim_batch("worker", 5)

    application.begin()
    assert jobs[0].heartbeat(60, tx=application.tx)
    assert jobs[0].ack(tx=application.tx)
    assert jobs[1].retry("later", delay=60, tx=application.tx)
    assert jobs[2].fail("broken", tx=application.tx)
    assert jobs[3].release(tx=application.tx)
    assert queue.ack_batch(jobs[4:], "worker", tx=application.tx) == 1
    application.commit()

    assert [(job.payload, job.state) for job in queue.jobs()] == [(1, "pending"), (2, "dead"), (3, "pending")]


def test_schedules_join_the_transaction(store: Any, application: Application) -> None:
    """Contract: S4, X4."""
    schedules = store.schedules
    application.begin()
    schedules.put("gone", 60, rota.JobSpec("x"), tx=application.tx)
    application.rollback()
    assert schedules.list() == []

    application.begin()
    schedules.put("bill-ada", "0 6 1 * *", rota.JobSpec("ada", queue="bills"), tz="Europe/Prague", tx=application.tx)
    job = schedules.run_now("bill-ada", tx=application.tx)
    schedules.pause("bill-ada", reason="trial", tx=application.tx)
    application.commit()
    assert schedules.get("bill-ada").reason == "trial"
    assert schedules.get("bill-ada").last_job == job == store.queue("bills").jobs()[0].id


def test_manual_run_sees_the_uncommitted_job_that_it_would_overlap(store: Any, application: Application) -> None:
    """Contract: S6, X4."""
    store.schedules.put("bill", 60, rota.JobSpec("ada", queue="bills"), overlap="skip")

    application.begin()
    first, second = (store.schedules.run_now("bill", tx=application.tx) for _ in range(2))
    application.commit()

    assert [job.id for job in store.queue("bills").jobs()] == [first] == [second]


def test_lost_lease_raises(queue: Any, application: Application) -> None:
    """Contract: X3."""
    queue.enqueue("job")
    job = queue.claim_one("worker")
    assert job.ack()

    application.begin()
    with pytest.raises(LeaseLost):
        job.ack(tx=application.tx)
    application.rollback()


def test_commit_wakes_waiting_claims(store: Any, queue: Any, application: Application) -> None:
    """Contract: X7. A rollback wakes nobody."""
    woken: list[str] = []
    store.session.notifier.wake = woken.append

    application.begin()
    queue.enqueue("job", tx=application.tx)
    application.rollback()
    application.begin()
    queue.enqueue("job", tx=application.tx)
    assert woken == []
    application.commit()

    assert woken == (["q:mail"] if application.has_commit_hook else [])
