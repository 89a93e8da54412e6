"""How the work on a job ends."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest

from conformance.suite.fixtures import claimed
from rota import JobSpec
from rota.testing.clock import ManualClock


def test_an_acked_job_is_gone(queue: Any) -> None:
    """Contract: Q7."""
    id = queue.enqueue("x")

    assert queue.claim_one().ack({"not": "kept"})

    assert queue.get_job(id) is None


def test_a_done_job_is_kept_with_its_result_as_long_as_it_says(queue: Any, clock: ManualClock) -> None:
    """Contract: Q7, Q12."""
    id = queue.enqueue("x", keep_done=60)

    assert queue.claim_one().ack({"pages": 3})

    job = queue.get_job(id)
    assert (job.state, job.result, job.done_at, job.died_at) == ("done", {"pages": 3}, 1000, None)
    clock.advance(59.999999)
    queue.sweep_expired()
    assert queue.get_job(id) == job
    clock.advance(0.000001)
    assert queue.sweep_expired() == 0
    assert queue.get_job(id) is None


def test_a_retried_job_runs_again_after_its_delay(queue: Any, clock: ManualClock) -> None:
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


def test_a_retry_without_attempts_left_kills_the_job_at_once(queue: Any) -> None:
    """Contract: Q7."""
    queue.enqueue("x", max_attempts=1)

    assert queue.claim_one().retry("no answer", delay=3600)

    (dead,) = queue.dead_letters()
    assert (dead.reason, dead.last_error, dead.died_at) == ("max attempts exceeded", "no answer", 1000)


def test_a_failed_job_is_a_dead_letter_at_once(queue: Any) -> None:
    """Contract: Q7."""
    queue.enqueue("x")

    assert queue.claim_one().fail(ValueError("no such customer"))

    (dead,) = queue.dead_letters()
    assert (dead.reason, dead.last_error, dead.attempts) == ("failed", "ValueError: no such customer", 1)


def test_a_released_job_gets_its_attempt_back(queue: Any, clock: ManualClock) -> None:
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
    assert queue.claim_one().attempts == 1


def test_a_heartbeat_sets_the_deadline_anew(queue: Any, clock: ManualClock) -> None:
    """It counts from now and may shorten the claim. Contract: Q7."""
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


def test_a_batch_of_heartbeats_renews_all_it_can_and_returns_the_lost_ones(queue: Any, clock: ManualClock) -> None:
    """Contract: Q7."""
    queue.enqueue_many(range(4))
    jobs = queue.claim_batch("worker", 4, visibility=10)
    assert jobs[1].ack()
    assert jobs[3].release()

    clock.advance(10)
    assert queue.heartbeat_batch(jobs, 60) == [jobs[1], jobs[3]]

    clock.advance(60)
    assert jobs[0].ack()
    assert jobs[2].ack()


@pytest.mark.parametrize(("attempt", "shortest", "longest"), [(1, 1, 2), (2, 2, 4), (3, 4, 8), (12, 1800, 3600)])
def test_the_backoff_doubles_with_each_attempt_up_to_an_hour(
    open_store: Callable[..., Any], attempt: int, shortest: float, longest: float
) -> None:
    """Half of it is random. Contract: Q8."""

    class Chosen:
        value = 0.0

        def random(self) -> float:
            return self.value

    rng = Chosen()
    queue = open_store(rng=rng).queue("mail", max_attempts=None, backoff=2)
    for rng.value, delay in ((0.0, shortest), (0.5, (shortest + longest) / 2), (1 - 2**-53, longest)):
        queue.enqueue("x")
        for _ in range(attempt - 1):
            assert queue.claim_one().retry(delay=0)
        job = queue.claim_one()
        assert job.retry()
        assert queue.get_job(job.id).run_at == pytest.approx(1000 + delay, abs=0.00001)


def test_the_random_numbers_of_the_backoff_can_be_seeded(open_store: Callable[..., Any]) -> None:
    """Contract: Q8."""

    def delays(name: str) -> list[float]:
        queue = open_store(rng=random.Random(7)).queue(name)
        ids = queue.enqueue_many(range(5))
        for job in queue.claim_batch("worker", 5):
            assert job.retry()
        return [queue.get_job(id).run_at for id in ids]

    assert delays("one") == delays("two")
    assert len(set(delays("three"))) == 5


def test_a_backoff_of_zero_means_no_delay(store: Any) -> None:
    """For any number of attempts. Contract: Q8."""
    queue = store.queue("mail", backoff=0, max_attempts=None)
    queue.enqueue("x")

    for _ in range(40):
        assert queue.claim_one().retry()

    assert queue.claim_one().attempts == 41


# -- Batches -----------------------------------------------------------------------------------------------------------


def test_a_batch_of_acks_counts_each_valid_claim_once(queue: Any, clock: ManualClock) -> None:
    """Bare ids are checked by the worker id. Contract: Q9."""
    queue.enqueue_many([JobSpec(n, keep_done=60) for n in range(6)])
    first, second, third, lost, *_ = jobs = queue.claim_batch("worker", 6)
    assert lost.release()

    assert queue.ack_batch([first, first.id, first, second.id, second.id, lost, lost.id, 12345], "worker") == 2
    assert queue.ack_batch([third.id], "somebody else") == 0
    clock.advance(300.000001)
    assert queue.ack_batch([third, jobs[4].id], "worker") == 0

    assert [job.payload for job in queue.jobs("done")] == [0, 1]


# -- Control -----------------------------------------------------------------------------------------------------------


def test_a_cancelled_job_is_gone_even_while_it_runs(queue: Any) -> None:
    """The next heartbeat tells its handler. Contract: Q10."""
    pending, running = (
        queue.enqueue("pending", delay=60, unique_key="a"),
        queue.enqueue("running", unique_key="b", unique_for=0),
    )
    job = queue.claim_one()

    assert queue.cancel(pending)
    assert queue.cancel(running)

    assert queue.jobs() == []
    assert not job.heartbeat()
    assert not job.ack()
    assert queue.enqueue("new", unique_key="a") not in (pending, running)
    assert queue.enqueue("new", unique_key="b") not in (pending, running)


def test_a_job_that_has_ended_cannot_be_cancelled(queue: Any) -> None:
    """Contract: Q10."""
    done, dead = queue.enqueue("done", keep_done=60), queue.enqueue("dead")
    assert queue.claim_one().ack()
    assert queue.claim_one().fail()

    for id in (done, dead, 12345, -1, 2**70):
        assert not queue.cancel(id)

    assert [job.state for job in queue.jobs()] == ["done", "dead"]


def test_a_waiting_job_can_run_now(queue: Any) -> None:
    """Contract: Q10."""
    delayed, failed = queue.enqueue("delayed", delay=60), queue.enqueue("backing off")
    assert queue.claim_one().retry()

    assert queue.run_now(delayed)
    assert queue.run_now(failed)
    assert not queue.run_now(delayed)

    assert sorted(claimed(queue)) == ["backing off", "delayed"]
    for id in (delayed, 12345):
        assert not queue.run_now(id)
