"""What is stored with a job when it is enqueued."""

from __future__ import annotations

from typing import Any

import pytest

from conformance.suite.fixtures import claimed
from rota import JobSpec
from rota.testing.clock import ManualClock


def stamp(job: Any) -> tuple[Any, ...]:
    return job.visibility, job.max_attempts, job.backoff, job.keep_done, job.keep_dead


def test_a_job_gets_the_options_of_its_handle_or_of_the_call(store: Any) -> None:
    """Contract: Q1."""
    queue = store.queue("mail", visibility=1, max_attempts=None, backoff=2, keep_done=3, keep_dead=4)

    plain, own = queue.enqueue_many([1, JobSpec(2, visibility=5, max_attempts=6, backoff=7, keep_done=8, keep_dead=9)])

    assert stamp(queue.get_job(plain)) == (1.0, None, 2.0, 3.0, 4.0)
    assert stamp(queue.get_job(own)) == (5.0, 6, 7.0, 8.0, 9.0)


def test_the_options_of_a_job_apply_whichever_handle_claims_it(store: Any) -> None:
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
    assert stamp(queue.get_job(plain)) == (300.0, 3, 5.0, 0.0, None)
    assert (queue.get_job(own).max_attempts, queue.get_job(own).group) == (7, "a")
    assert stamp(outbox.get_job(message)) == (60.0, 5, 5.0, 0.0, None)


def test_a_new_job_has_all_that_was_given(queue: Any) -> None:
    """Contract: Q1, Q11."""
    id = queue.enqueue(
        {"to": "ada"}, group="ada", name="send", priority=3, expires=60, headers={"trace": "1"}, unique_key="k"
    )

    job = queue.get_job(id)

    assert (job.id, job.queue, job.state, job.payload) == (id, "mail", "pending", {"to": "ada"})
    assert (job.group, job.name, job.priority, job.headers, job.unique_key) == ("ada", "send", 3, {"trace": "1"}, "k")
    assert (job.enqueued_at, job.run_at, job.expires_at) == (1000.0, 1000.0, 1060.0)
    assert (job.attempts, job.releases, job.last_error, job.failures, job.result) == (0, 0, None, [], None)
    assert (job.worker_id, job.claimed_at, job.claim_expires_at, job.died_at, job.done_at) == (None,) * 5


def test_a_delay_wins_over_run_at(queue: Any) -> None:
    """Contract: Q2."""
    ids = queue.enqueue_many(
        [JobSpec(1, delay=5, run_at=1100), JobSpec(2, run_at=1100), JobSpec(3), JobSpec(4, delay=0, run_at=9)]
    )

    assert [queue.get_job(id).run_at for id in ids] == [1005, 1100, 1000, 1000]


def test_a_job_whose_time_has_passed_is_ready_at_once(queue: Any) -> None:
    """It is claimed before those with a later ready time. Contract: Q2."""
    queue.enqueue_many(["now", JobSpec("delay -5", delay=-5), JobSpec("long ago", run_at=-1)])

    assert claimed(queue) == ["long ago", "delay -5", "now"]


@pytest.mark.parametrize("expires", [0, -1])
def test_a_job_can_be_born_expired(queue: Any, expires: int) -> None:
    """Contract: Q2."""
    id = queue.enqueue("x", expires=expires)

    assert queue.get_job(id).expires_at == 1000 + expires
    assert queue.claim_one() is None
    assert queue.sweep_expired() == 1


def test_queues_do_not_share_jobs(store: Any) -> None:
    """Contract: Q3."""
    one, two = store.queue("one"), store.queue("two")
    id = one.enqueue("x", max_attempts=1)

    assert two.claim_one() is None
    assert two.get_job(id) is None
    assert not two.cancel(id)
    assert store.queues() == ["one"]
    job = one.claim_one()
    assert not two.ack(job)
    assert two.heartbeat_batch([job]) == [job]
    assert one.ack(job)


def test_a_batch_is_stored_whole_or_not_at_all(queue: Any, clock: ManualClock) -> None:
    """Contract: C6, Q1."""
    with pytest.raises(ValueError, match="priority") as caught:
        queue.enqueue_many([1, JobSpec(2, priority=2**40), 3])

    assert caught.value.__notes__ == ["in items[1]"]
    assert queue.jobs() == []
