"""Ack, retry, release, fail, heartbeat and cancel."""

from __future__ import annotations

import math
import random
from collections.abc import Callable
from typing import Any

import pytest

from conformance.suite.fixtures import claimed
from rota import JobSpec
from rota.testing.clock import ManualClock


def test_ack_deletes_the_job(queue: Any) -> None:
    """Contract: Q7."""
    job_id = queue.enqueue("x")

    assert queue.claim_one().ack({"not": "kept"})

    assert queue.get_job(job_id) is None


def test_keep_done_retains_the_job_and_its_result(queue: Any, clock: ManualClock) -> None:
    """Contract: Q7, Q12."""
    job_id = queue.enqueue("x", keep_done=60)

    assert queue.claim_one().ack({"pages": 3})

    job = queue.get_job(job_id)
    assert (job.state, job.result, job.done_at, job.died_at) == ("done", {"pages": 3}, 1000, None)
    clock.advance(59.999999)
    queue.sweep_expired()
    assert queue.get_job(job_id) == job
    clock.advance(0.000001)
    assert queue.sweep_expired() == 0
    assert queue.get_job(job_id) is None


def test_retried_job_runs_again_after_its_delay(queue: Any, clock: ManualClock) -> None:
    """Contract: Q7."""
    queue.enqueue("x")

    assert queue.claim_one().retry("no answer", delay=10)

    job = queue.jobs()[0]
    assert (job.state, job.run_at, job.last_error, job.attempts) == ("pending", 1010, "no answer", 1)
    assert (job.worker_id, job.claimed_at, job.claim_expires_at) == (None, None, None)
    clock.advance(9.999999)
    assert queue.claim_one() is None
    clock.advance(0.000001)
    assert (again := queue.claim_one()).attempts == 2
    assert again.last_error == "no answer"


def test_retry_on_the_last_attempt_dead_letters_the_job(queue: Any) -> None:
    """Contract: Q7."""
    queue.enqueue("x", max_attempts=1)

    assert queue.claim_one().retry("no answer", delay=3600)

    (dead,) = queue.dead_letters()
    assert (dead.reason, dead.last_error, dead.died_at) == ("max attempts exceeded", "no answer", 1000)


def test_fail_dead_letters_the_job(queue: Any) -> None:
    """Contract: Q7."""
    queue.enqueue("x")

    assert queue.claim_one().fail(ValueError("no such customer"))

    (dead,) = queue.dead_letters()
    assert (dead.reason, dead.last_error, dead.attempts) == ("failed", "ValueError: no such customer", 1)


def test_release_refunds_the_attempt(queue: Any, clock: ManualClock) -> None:
    """Contract: Q7."""
    queue.enqueue("x", max_attempts=1)

    for releases in range(5):
        job = queue.claim_one()
        assert (job.attempts, job.releases) == (1, releases)
        assert job.release()
    assert queue.claim_one().release(delay=10)

    clock.advance(9.999999)
    assert queue.claim_one() is None
    clock.advance(0.000001)
    assert (job := queue.claim_one()).attempts == 1

    clock.advance(5)
    assert job.release(delay=0)
    assert queue.claim_one().run_at == 1015, "a delay of 0 gives up the job's position"


def test_heartbeat_resets_the_deadline(queue: Any, clock: ManualClock) -> None:
    """This can also shorten the lease. Contract: Q7."""
    queue.enqueue("x", visibility=20)
    job = queue.claim_one(visibility=30)

    clock.advance(10)
    assert job.heartbeat()
    assert (job.claim_expires_at, queue.get_job(job.id).claim_expires_at) == (1040, 1040)
    assert job.heartbeat(100)
    assert job.claim_expires_at == 1110
    assert job.heartbeat(5)
    assert job.claim_expires_at == 1015

    clock.advance(5.000001)
    assert not job.heartbeat()
    assert queue.claim_one().attempts == 2


def test_heartbeat_batch_returns_lost_leases(queue: Any, clock: ManualClock) -> None:
    """Contract: Q7."""
    queue.enqueue_many(range(6))
    jobs = queue.claim_batch("worker", 5, visibility=10)
    jobs.insert(3, queue.claim_one("worker", visibility=9))
    assert queue.cancel(jobs[1].id)
    assert jobs[4].ack()
    assert jobs[5].release()

    clock.advance(10)
    assert queue.heartbeat_batch(jobs, 60) == [jobs[1], jobs[3]]

    clock.advance(60)
    assert jobs[0].ack()
    assert jobs[2].ack()


@pytest.mark.parametrize(
    ("backoff", "attempt", "shortest", "longest"),
    [(2, 1, 1, 2), (2, 2, 2, 4), (2, 3, 4, 8), (2, 12, 1800, 3600), (0.000001, 33, 1800, 3600)],
)
def test_backoff_doubles_with_each_attempt_up_to_an_hour(
    open_store: Callable[..., Any], backoff: float, attempt: int, shortest: float, longest: float
) -> None:
    """With equal jitter. Contract: Q8."""

    class Chosen:
        value = 0.0

        def random(self) -> float:
            return self.value

    rng = Chosen()
    queue = open_store(rng=rng).queue("mail", max_attempts=math.inf, backoff=backoff)
    for rng.value, delay in ((0.0, shortest), (0.5, (shortest + longest) / 2), (1 - 2**-53, longest)):
        queue.enqueue("x")
        for _ in range(attempt - 1):
            assert queue.claim_one().retry(delay=0)
        job = queue.claim_one()
        assert job.retry()
        assert queue.get_job(job.id).run_at == pytest.approx(1000 + delay, abs=0.00001)


def test_backoff_jitter_can_be_seeded(open_store: Callable[..., Any]) -> None:
    """Contract: Q8."""

    def delays(name: str) -> list[float]:
        queue = open_store(rng=random.Random(7)).queue(name)
        ids = queue.enqueue_many(range(5))
        for job in queue.claim_batch("worker", 5):
            assert job.retry()
        return [queue.get_job(job_id).run_at for job_id in ids]

    assert delays("one") == delays("two")
    assert len(set(delays("three"))) == 5


def test_backoff_of_zero_means_no_delay(store: Any) -> None:
    """For any number of attempts. Contract: Q8."""
    queue = store.queue("mail", backoff=0, max_attempts=math.inf)
    queue.enqueue("x")

    for _ in range(40):
        assert queue.claim_one().retry()

    assert queue.claim_one().attempts == 41


# Batches


def test_ack_batch_counts_each_valid_lease_once(queue: Any, clock: ManualClock) -> None:
    """Bare job IDs are fenced by worker ID. Contract: Q9."""
    queue.enqueue_many([JobSpec(n, keep_done=60) for n in range(6)])
    first, second, third, lost, *_ = jobs = queue.claim_batch("worker", 6)
    assert lost.release()

    assert queue.ack_batch([first, first.id, first, second.id, second.id, lost, lost.id, 12345], "worker") == 2
    assert queue.ack_batch([third.id], "somebody else") == queue.ack_batch([]) == 0
    clock.advance(300.000001)
    assert queue.ack_batch([third, jobs[4].id], "worker") == 0

    assert [job.payload for job in queue.jobs("done")] == [0, 1]


def test_batch_calls_need_a_worker_id_only_for_bare_ids(queue: Any) -> None:
    """Contract: Q9."""
    queue.enqueue_many(range(3))
    with pytest.raises(TypeError, match=r"claim_batch\(n=2\)"):
        queue.claim_batch(2)
    first, second = queue.claim_batch(n=2)
    assert first.worker_id == queue.claim_one().worker_id

    with pytest.raises(TypeError, match=f"bare ID {second.id}.*worker_id="):
        queue.ack_batch([first, second.id])
    with pytest.raises(TypeError, match=f"got '{second.id}'"):
        queue.ack_batch([first, str(second.id)], second.worker_id)
    assert queue.ack_batch([first, second]) == 2


# Administration


def test_cancel_deletes_pending_and_running_jobs(queue: Any) -> None:
    """The handler finds out at its next heartbeat. Contract: Q10."""
    pending, running = (
        queue.enqueue("pending", delay=60, unique_key="a"),
        queue.enqueue("running", unique_key="b", unique_for=60),
    )
    job = queue.claim_one()

    assert queue.cancel(pending)
    assert queue.cancel(running)

    assert queue.jobs() == []
    assert not job.heartbeat()
    assert not job.ack()
    assert queue.enqueue("new", unique_key="a") not in (pending, running)
    assert queue.enqueue("new", unique_key="b") not in (pending, running)


def test_finished_job_cannot_be_cancelled(queue: Any) -> None:
    """Contract: Q10."""
    done, dead = queue.enqueue("done", keep_done=60), queue.enqueue("dead")
    assert queue.claim_one().ack()
    assert queue.claim_one().fail()

    for job_id in (done, dead, 12345, -1, 2**70):
        assert not queue.cancel(job_id)

    assert [job.state for job in queue.jobs()] == ["done", "dead"]


def test_waiting_job_can_run_now(queue: Any) -> None:
    """Contract: Q10."""
    delayed, failed = queue.enqueue("delayed", delay=60), queue.enqueue("backing off")
    assert queue.claim_one().retry()

    assert queue.run_now(delayed)
    assert queue.run_now(failed)
    assert not queue.run_now(delayed)

    assert sorted(claimed(queue)) == ["backing off", "delayed"]
    for job_id in (delayed, 12345):
        assert not queue.run_now(job_id)
