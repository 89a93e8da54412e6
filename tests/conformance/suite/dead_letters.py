"""Dead letters: what they tell, and how their jobs run again."""

from __future__ import annotations

from concurrent.futures import wait
from typing import Any

import pytest

from conformance.suite.fixtures import claimed, worked_off
from rota import JobSpec
from rota.testing.clock import ManualClock


def bury(queue: Any, *jobs: Any) -> list[int]:
    """Enqueue jobs and let them fail."""
    ids: list[int] = queue.enqueue_many(jobs)
    while (job := queue.claim_one()) is not None:
        assert job.fail("broken")
    return ids


def test_a_dead_letter_tells_what_happened(queue: Any, clock: ManualClock) -> None:
    """Contract: D1."""
    id = queue.enqueue({"n": 1}, group="a", name="send", priority=3, headers={"trace": "1"}, max_attempts=2)
    assert queue.claim_one("worker-1").retry(ValueError("first"), delay=0)
    clock.advance(5)
    job = queue.claim_one("worker-2")
    clock.advance(3)

    assert job.retry("second")

    (dead,) = queue.dead_letters()
    assert (dead.id, dead.state, dead.payload, dead.group, dead.name) == (id, "dead", {"n": 1}, "a", "send")
    assert (dead.priority, dead.headers, dead.attempts, dead.releases) == (3, {"trace": "1"}, 2, 0)
    assert (dead.reason, dead.last_error, dead.died_at) == ("max attempts exceeded", "second", 1008)
    assert [(one.at, one.worker_id, one.seconds, one.error) for one in dead.failures] == [
        (1000, "worker-1", 0, "ValueError: first"),
        (1008, "worker-2", 3, "second"),
    ]
    assert queue.stats().dead == 1
    assert queue.claim_one() is None


def test_a_dead_letter_keeps_the_real_error(queue: Any, clock: ManualClock) -> None:
    """Whatever ended the job. Contract: D1."""
    queue.enqueue_many([JobSpec("lapsed", max_attempts=2), JobSpec("expired", expires=20), JobSpec("failed")])
    for job in queue.claim_batch("worker", 3):
        assert job.retry("real error", delay=0)
    *_, failed = queue.claim_batch("worker", 3, visibility=10)
    assert failed.fail()
    clock.advance(20)
    assert queue.claim_one() is None
    assert queue.sweep_expired() == 1

    assert [(dead.payload, dead.reason, dead.last_error) for dead in queue.dead_letters()] == [
        ("lapsed", "max attempts exceeded", "real error"),
        ("expired", "expired", "real error"),
        ("failed", "failed", "real error"),
    ]


def test_a_dead_letter_has_the_last_five_failures(queue: Any) -> None:
    """Contract: D1."""
    queue.enqueue("x", max_attempts=7)
    for attempt in range(7):
        assert queue.claim_one().retry(f"error {attempt}", delay=0)

    (dead,) = queue.dead_letters()
    assert [failure.error for failure in dead.failures] == [f"error {attempt}" for attempt in range(2, 7)]


def test_dead_letters_are_listed_in_pages(queue: Any) -> None:
    """Contract: D2."""
    ids = bury(queue, *range(5))
    queue.enqueue("alive")

    assert [dead.id for dead in queue.dead_letters()] == ids
    assert [dead.id for dead in queue.dead_letters(limit=2, after=ids[1])] == ids[2:4]


def test_a_redriven_job_is_as_good_as_new(queue: Any, clock: ManualClock) -> None:
    """Contract: D3."""
    (id,) = bury(queue, JobSpec({"n": 1}, group="a", priority=4, expires=50, headers={"trace": "1"}, max_attempts=1))
    clock.advance(100)

    assert queue.redrive([id]).ids == [id]

    job = queue.get_job(id)
    assert (job.state, job.attempts, job.run_at, job.expires_at) == ("pending", 0, 1100, None)
    assert (job.payload, job.headers, job.priority, job.group) == ({"n": 1}, {"trace": "1"}, 4, "a")
    assert (job.reason, job.died_at) == (None, None)
    assert queue.dead_letters() == []
    assert queue.claim_one().attempts == 1


def test_redriven_jobs_go_back_to_their_place_in_an_ordered_group(store: Any) -> None:
    """Contract: D3."""
    queue = store.queue("orders", ordered=True)
    ids = queue.enqueue_many(JobSpec(n, group="a") for n in range(6))
    for end in ("fail", "ack", "fail"):
        assert getattr(queue.claim_one(), end)()

    assert queue.redrive([ids[2], ids[0], ids[4], 12345]).ids == [ids[0], ids[2]]

    assert worked_off(queue) == [0, 2, 3, 4, 5]


def test_redriven_jobs_can_go_to_the_end(store: Any) -> None:
    """With new ids. Contract: D3."""
    queue = store.queue("orders", ordered=True)
    ids = queue.enqueue_many(JobSpec(n, group="a") for n in range(4))
    for _ in range(2):
        assert queue.claim_one().fail()

    new = queue.redrive(ids, position="tail").ids

    assert len(new) == 2
    assert ids[-1] < new[0] < new[1]
    assert queue.get_job(ids[0]) is None
    assert worked_off(queue) == [2, 3, 0, 1]


def test_redrive_resumes_no_group_and_names_paused_ones(queue: Any) -> None:
    """Contract: D3."""
    ids = bury(queue, *(JobSpec(group, group=group) for group in "abc"))
    queue.pause("c")
    queue.pause("a")

    result = queue.redrive(ids)

    assert (result.ids, result.paused_groups) == (ids, ["a", "c"])
    assert claimed(queue) == ["b"]


def test_a_redriven_job_drops_a_key_that_another_job_took(queue: Any) -> None:
    """Contract: D3, Q15."""
    old, free = bury(queue, JobSpec("old", unique_key="a", unique_for=0), JobSpec("free", unique_key="b", unique_for=0))
    new = queue.enqueue("new", unique_key="a", unique_for=0)

    assert queue.redrive([old, free]).ids == [old, free]

    assert [queue.get_job(id).unique_key for id in (old, new, free)] == [None, "a", "b"]
    assert queue.enqueue("newer", unique_key="a") == new
    assert queue.enqueue("newer", unique_key="b") == free


def test_a_redrive_loses_no_job_whose_key_an_open_transaction_has_taken(store: Any, queue: Any, in_thread: Any) -> None:
    """Contract: D3, Q15."""
    (old,) = bury(queue, JobSpec("old", unique_key="a", unique_for=0))

    with store.transaction() as tx:
        queue.enqueue("new", unique_key="a", unique_for=0, tx=tx)
        redrive = in_thread(queue.redrive, [old])
        # It waits for the transaction, or it is refused.
        wait([redrive], timeout=0.05)

    if redrive.exception() is not None:
        queue.redrive([old])
    assert sorted(claimed(queue)) == ["new", "old"]


@pytest.mark.parametrize("error", ["a\0b", "a\ud800b", "\0", "é\0\udfff"], ids=ascii)
def test_an_error_text_never_makes_a_settlement_fail(queue: Any, error: str) -> None:
    """Characters that no database can store are replaced. Contract: D4."""
    queue.enqueue("x")

    assert queue.claim_one().retry(error, delay=0)
    assert queue.claim_one().fail(error)

    (dead,) = queue.dead_letters()
    assert "\ufffd" in dead.last_error
    assert dead.last_error.encode().decode() == dead.last_error
    assert [failure.error for failure in dead.failures] == [dead.last_error] * 2


def test_an_error_text_is_cut_to_64_kib(queue: Any) -> None:
    """Contract: D4."""
    for error in ("x" * 1_000_000, "x" + "😀" * 100_000):
        queue.enqueue("x")
        assert queue.claim_one().fail(error)
        text = queue.dead_letters()[-1].last_error
        assert error.startswith(text)
        assert 65_533 <= len(text.encode()) <= 65_536


def test_an_error_that_cannot_be_shown_keeps_its_type(queue: Any) -> None:
    """Contract: D4."""

    class Unprintable(Exception):
        def __str__(self) -> str:
            raise RuntimeError

    queue.enqueue("x")

    assert queue.claim_one().fail(Unprintable())

    assert "Unprintable" in queue.dead_letters()[0].last_error
