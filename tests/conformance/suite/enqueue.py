"""Enqueueing and job options."""

from __future__ import annotations

import math
from typing import Any

import pytest

from conformance.suite.fixtures import claimed
from rota import JobSpec
from rota.testing.clock import ManualClock


def options_of(job: Any) -> tuple[Any, ...]:
    return job.visibility, job.max_attempts, job.backoff, job.keep_done, job.keep_dead


def test_job_options_override_queue_defaults(store: Any) -> None:
    """Contract: Q1."""
    queue = store.queue("mail", visibility=1, max_attempts=math.inf, backoff=2, keep_done=3, keep_dead=4)

    plain, own = queue.enqueue_many([1, JobSpec(2, visibility=5, max_attempts=6, backoff=7, keep_done=8, keep_dead=9)])

    assert options_of(queue.get_job(plain)) == (1.0, None, 2.0, 3.0, 4.0)
    assert options_of(queue.get_job(own)) == (5.0, 6, 7.0, 8.0, 9.0)


def test_job_options_apply_whichever_handle_claims(store: Any) -> None:
    """Contract: Q1."""
    store.queue("mail", visibility=10, max_attempts=1, keep_done=60).enqueue("x")
    other = store.queue("mail", visibility=99, max_attempts=9)

    job = other.claim_one()

    assert (job.max_attempts, job.claim_expires_at) == (1, 1010)
    assert job.ack()
    assert other.get_job(job.id).state == "done"


def test_jobs_without_a_handle_and_outbox_jobs_have_their_own_defaults(store: Any) -> None:
    """Contract: Q1, X5."""
    outbox = store.outbox("webhooks")
    with store.transaction() as tx:
        plain = tx.enqueue("mail", 1)
        own = tx.enqueue("mail", 2, max_attempts=7, group="a")
        message = outbox.enqueue(3, tx=tx)

    queue = store.queue("mail")
    assert options_of(queue.get_job(plain)) == (300.0, 3, 5.0, 0.0, None)
    assert (queue.get_job(own).max_attempts, queue.get_job(own).group) == (7, "a")
    assert options_of(outbox.get_job(message)) == (60.0, 5, 5.0, 0.0, None)


def test_enqueue_stores_every_field(queue: Any) -> None:
    """Contract: Q1, Q11."""
    job_id = queue.enqueue(
        {"to": "ada"}, group="ada", name="send", priority=3, expires=60, headers={"trace": "1"}, unique_key="k"
    )

    job = queue.get_job(job_id)

    assert (job.id, job.queue, job.state, job.payload) == (job_id, "mail", "pending", {"to": "ada"})
    assert (job.group, job.name, job.priority, job.headers, job.unique_key) == ("ada", "send", 3, {"trace": "1"}, "k")
    assert (job.enqueued_at, job.run_at, job.expires_at) == (1000.0, 1000.0, 1060.0)
    assert (job.attempts, job.releases, job.last_error, job.failures, job.result) == (0, 0, None, [], None)
    assert (job.worker_id, job.claimed_at, job.claim_expires_at, job.died_at, job.done_at) == (None,) * 5


def test_delay_takes_precedence_over_run_at(queue: Any) -> None:
    """Contract: Q2."""
    ids = queue.enqueue_many(
        [JobSpec(1, delay=5, run_at=1100), JobSpec(2, run_at=1100), JobSpec(3), JobSpec(4, delay=0, run_at=9)]
    )

    assert [queue.get_job(job_id).run_at for job_id in ids] == [1005, 1100, 1000, 1000]


def test_past_run_at_is_ready_immediately(queue: Any) -> None:
    """It is claimed before those with a later ready time. Contract: Q2."""
    queue.enqueue_many(["now", JobSpec("delay -5", delay=-5), JobSpec("long ago", run_at=-1)])

    assert claimed(queue) == ["long ago", "delay -5", "now"]


@pytest.mark.parametrize("expires", [0, -1, -1000])
def test_job_can_be_enqueued_already_expired(queue: Any, expires: int) -> None:
    """An expiry time of 0, which is the epoch, is a time like any other. Contract: Q2."""
    job_id = queue.enqueue("x", expires=expires)

    assert queue.get_job(job_id).expires_at == 1000 + expires
    assert queue.claim_one() is None
    assert queue.sweep_expired() == 1


def test_queues_do_not_share_jobs(store: Any) -> None:
    """Contract: Q3."""
    one, two = store.queue("one"), store.queue("two")
    job_id = one.enqueue("x", max_attempts=1)

    assert two.claim_one() is None
    assert two.get_job(job_id) is None
    assert not two.cancel(job_id)
    assert store.queues() == ["one"]
    job = one.claim_one()
    assert two.ack_batch([job]) == 0
    assert two.heartbeat_batch([job]) == [job]
    assert job.ack()


def test_enqueue_many_is_atomic(queue: Any, clock: ManualClock) -> None:
    """Contract: C6, Q1."""
    with pytest.raises(ValueError, match="priority") as caught:
        queue.enqueue_many([1, JobSpec(2, priority=2**40), 3])

    assert caught.value.__notes__ == ["in items[1]"]
    assert queue.jobs() == []
