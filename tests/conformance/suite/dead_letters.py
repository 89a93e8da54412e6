"""The dead-letter queue and redrive."""

from __future__ import annotations

from concurrent.futures import wait
from typing import Any

import pytest

from conformance.suite.fixtures import claimed, drain
from rota import JobSpec
from rota.engines.protocol import Engine
from rota.testing.clock import ManualClock


def fail_jobs(queue: Any, *jobs: Any) -> list[int]:
    """Enqueue and fail jobs, and return their IDs."""
    ids: list[int] = queue.enqueue_many(jobs)
    while (job := queue.claim_one()) is not None:
        assert job.fail("broken")
    return ids


def test_dead_letter_records_its_history(queue: Any, clock: ManualClock) -> None:
    """Contract: D1."""
    job_id = queue.enqueue({"n": 1}, group="a", name="send", priority=3, headers={"trace": "1"}, max_attempts=2)
    assert queue.claim_one("worker-1").retry(ValueError("first"), delay=0)
    clock.advance(5)
    job = queue.claim_one("worker-2")
    clock.advance(3)

    assert job.retry("second")

    (dead,) = queue.dead_letters()
    assert (dead.id, dead.state, dead.payload, dead.group, dead.name) == (job_id, "dead", {"n": 1}, "a", "send")
    assert (dead.priority, dead.headers, dead.attempts, dead.releases) == (3, {"trace": "1"}, 2, 0)
    assert (dead.reason, dead.last_error, dead.died_at) == ("max attempts exceeded", "second", 1008)
    assert not dead.worker_lost
    assert [(failure.at, failure.worker_id, failure.seconds, failure.error) for failure in dead.failures] == [
        (1000, "worker-1", 0, "ValueError: first"),
        (1008, "worker-2", 3, "second"),
    ]
    assert queue.stats().dead == 1
    assert queue.claim_one() is None


def test_dead_letter_keeps_the_real_error(queue: Any, clock: ManualClock) -> None:
    """Regardless of why it was dead-lettered. Contract: D1."""
    queue.enqueue_many([JobSpec("abandoned", max_attempts=2), JobSpec("expired", expires=20), JobSpec("failed")])
    for job in queue.claim_batch("worker", 3):
        assert job.retry("real error", delay=0)
    for job in queue.claim_batch("worker", 3):
        assert job.release()
    *_, failed = queue.claim_batch("worker", 3, visibility=10)
    assert failed.fail()
    clock.advance(20)
    assert queue.claim_one() is None
    assert queue.sweep_expired() == 1

    assert [(dead.payload, dead.reason, dead.last_error) for dead in queue.dead_letters()] == [
        ("abandoned", "max attempts exceeded", "real error"),
        ("expired", "expired", "real error"),
        ("failed", "failed", "real error"),
    ]


def test_dead_letter_has_the_last_five_failures(queue: Any) -> None:
    """Contract: D1."""
    queue.enqueue("x", max_attempts=7)
    for attempt in range(7):
        assert queue.claim_one().retry(f"error {attempt}", delay=0)

    (dead,) = queue.dead_letters()
    assert [failure.error for failure in dead.failures] == [f"error {attempt}" for attempt in range(2, 7)]


def test_dead_letters_are_paginated(queue: Any) -> None:
    """Contract: D2."""
    ids = fail_jobs(queue, *range(5))
    queue.enqueue("alive")

    assert [dead.id for dead in queue.dead_letters()] == ids
    assert [dead.id for dead in queue.dead_letters(limit=2, after=ids[1])] == ids[2:4]


def test_redrive_resets_attempts_and_expiry(queue: Any, clock: ManualClock) -> None:
    """Contract: D3."""
    (job_id,) = fail_jobs(
        queue, JobSpec({"n": 1}, group="a", priority=4, expires=50, headers={"trace": "1"}, max_attempts=1)
    )
    clock.advance(100)

    assert queue.redrive([job_id]).ids == [job_id]

    job = queue.get_job(job_id)
    assert (job.state, job.attempts, job.run_at, job.expires_at) == ("pending", 0, 1100, None)
    assert (job.payload, job.headers, job.priority, job.group) == ({"n": 1}, {"trace": "1"}, 4, "a")
    assert (job.reason, job.died_at) == (None, None)
    assert queue.dead_letters() == []
    assert queue.claim_one().attempts == 1


def test_redrive_skips_jobs_that_another_call_has_redriven(engine: Engine, queue: Any) -> None:
    """A redrive selects its jobs first, so the engine can be given some that are no longer dead. Contract: D3, Q13."""
    ids = fail_jobs(queue, "running", "pending")
    assert queue.redrive(ids).ids == ids
    running = queue.claim_one()
    before = queue.jobs()

    assert engine.queue("mail", {}).redrive(ids, "original") == []

    assert queue.jobs() == before
    assert running.ack()


def test_redrive_restores_the_position_in_an_ordered_group(store: Any) -> None:
    """Contract: D3."""
    queue = store.queue("orders", ordered=True)
    ids = queue.enqueue_many(JobSpec(n, group="a") for n in range(6))
    for end in ("fail", "ack", "fail"):
        assert getattr(queue.claim_one(), end)()

    assert queue.redrive([ids[2], ids[0], ids[4], 12345]).ids == [ids[0], ids[2]]

    assert drain(queue) == [0, 2, 3, 4, 5]


def test_redrive_to_the_tail_assigns_new_ids(store: Any) -> None:
    """Contract: D3."""
    queue = store.queue("orders", ordered=True)
    ids = queue.enqueue_many(JobSpec(n, group="a") for n in range(4))
    for _ in range(2):
        assert queue.claim_one().fail()

    new = queue.redrive(ids, position="tail").ids

    assert len(new) == 2
    assert ids[-1] < new[0] < new[1]
    assert queue.get_job(ids[0]) is None
    assert drain(queue) == [2, 3, 0, 1]


def test_redrive_reports_paused_groups_without_resuming_them(queue: Any) -> None:
    """Contract: D3."""
    ids = fail_jobs(queue, *(JobSpec(group, group=group) for group in "abc"))
    queue.pause("c")
    queue.pause("a")

    result = queue.redrive(ids)

    assert (result.ids, result.paused_groups) == (ids, ["a", "c"])
    assert claimed(queue) == ["b"]


def test_redriven_job_drops_a_key_that_another_job_took(queue: Any) -> None:
    """Contract: D3, Q15."""
    old, free = fail_jobs(queue, JobSpec("old", unique_key="a"), JobSpec("free", unique_key="b", unique_for=0))
    new = queue.enqueue("new", unique_key="a")

    assert queue.redrive([old, free]).ids == [old, free]

    assert [queue.get_job(job_id).unique_key for job_id in (old, new, free)] == [None, "a", "b"]
    assert queue.enqueue("newer", unique_key="a") == new
    assert queue.enqueue("newer", unique_key="b") == free


def test_redrive_loses_no_job_whose_key_an_open_transaction_has_taken(store: Any, queue: Any, in_thread: Any) -> None:
    """Contract: D3, Q15."""
    (old,) = fail_jobs(queue, JobSpec("old", unique_key="a"))

    with store.transaction() as tx:
        new = queue.enqueue("new", unique_key="a", tx=tx)
        redrive = in_thread(queue.redrive, [old])
        # It waits for the transaction, or it is refused.
        wait([redrive], timeout=0.05)

    if redrive.exception() is not None:
        queue.redrive([old])
    assert (queue.find_key("a"), queue.get_job(old).unique_key) == (new, None)
    assert sorted(claimed(queue)) == ["new", "old"]


@pytest.mark.parametrize("error", ["a\0b", "a\ud800b", "\0", "é\0\udfff"], ids=ascii)
def test_error_messages_are_sanitized(queue: Any, error: str) -> None:
    """Characters that no database can store are replaced. Contract: D4."""
    queue.enqueue("x")

    assert queue.claim_one().retry(error, delay=0)
    assert queue.claim_one().fail(error)

    (dead,) = queue.dead_letters()
    assert "\ufffd" in dead.last_error
    assert dead.last_error.encode().decode() == dead.last_error
    assert [failure.error for failure in dead.failures] == [dead.last_error] * 2


def test_error_messages_are_truncated_to_64_kib(queue: Any) -> None:
    """Contract: D4."""
    for error in ("x" * 1_000_000, "x" + "😀" * 100_000):
        queue.enqueue("x")
        assert queue.claim_one().fail(error)
        text = queue.dead_letters()[-1].last_error
        assert error.startswith(text)
        assert 65_533 <= len(text.encode()) <= 65_536


def test_unprintable_exception_keeps_its_type(queue: Any) -> None:
    """Contract: D4."""

    class Unprintable(Exception):
        def __str__(self) -> str:
            raise RuntimeError

    queue.enqueue("x")

    assert queue.claim_one().fail(Unprintable())

    assert "Unprintable" in queue.dead_letters()[0].last_error
