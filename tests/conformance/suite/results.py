"""Results, watching jobs and progress."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import wait
from typing import Any

import pytest

from conformance.suite.fixtures import TIMEOUT
from rota import JobDead, JobSpec, StoreClosed


def test_finished_job_returns_its_result(queue: Any) -> None:
    """Contract: Q16."""
    job_id = queue.enqueue("x", keep_done=60)
    assert queue.claim_one().ack({"sum": 17})
    assert queue.result(job_id) == {"sum": 17}
    assert queue.result(job_id, wait=TIMEOUT) == {"sum": 17}


def test_result_blocks_until_the_ack(open_store: Callable[..., Any], queue: Any, in_thread: Callable[..., Any]) -> None:
    """Even if another store acks the job. Contract: Q16."""
    for worker in (queue, open_store().queue("mail")):
        job_id = queue.enqueue("x", keep_done=60)
        result = in_thread(queue.result, job_id, wait=TIMEOUT)
        wait([result], timeout=0.05)
        assert worker.claim_one().ack(17)
        assert result.result(TIMEOUT) == 17


def test_result_blocks_until_the_commit(store: Any, queue: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: X1, Q16."""
    job_id = queue.enqueue("x", keep_done=60)
    job = queue.claim_one()
    with store.transaction() as tx:
        job.ack(17, tx=tx)
        result = in_thread(queue.result, job_id, wait=TIMEOUT)
        wait([result], timeout=0.05)
        assert not result.done()

    assert result.result(TIMEOUT) == 17


def test_result_raises_for_a_dead_job(queue: Any, in_thread: Callable[..., Any]) -> None:
    """A failed attempt alone does not end the wait. Contract: Q16."""
    job_id = queue.enqueue("x", keep_done=60, max_attempts=2)
    result = in_thread(queue.result, job_id, wait=TIMEOUT)
    wait([result], timeout=0.05)
    assert queue.claim_one().retry("first error", delay=0)
    assert queue.claim_one().retry("last error")

    for call, argument in ((result.result, TIMEOUT), (queue.result, job_id)):
        with pytest.raises(JobDead, match="last error") as caught:
            call(argument)
        assert (caught.value.record.id, caught.value.record.attempts) == (job_id, 2)


def test_result_times_out(queue: Any) -> None:
    """The error explains what the job is waiting for. Contract: Q16."""
    job_id = queue.enqueue("x", keep_done=60)
    with pytest.raises(TimeoutError, match="no worker has claimed it"):
        queue.result(job_id)
    queue.claim_one("vm-41")
    with pytest.raises(TimeoutError, match="vm-41"):
        queue.result(job_id, wait=0.01)


def test_result_requires_keep_done(queue: Any) -> None:
    """Contract: Q16."""
    job_id = queue.enqueue("x")
    with pytest.raises(ValueError, match="keep_done="):
        queue.result(job_id, wait=TIMEOUT)
    assert queue.claim_one().ack(17)
    for missing in (job_id, 10**9):
        with pytest.raises(ValueError, match="no longer kept"):
            queue.result(missing, wait=TIMEOUT)


def test_cancellation_wakes_result_and_watch(queue: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: Q10, Q16."""
    job_id = queue.enqueue("x", keep_done=60)
    records = queue.watch(job_id)
    assert next(records).state == "pending"
    result, rest = in_thread(queue.result, job_id, wait=TIMEOUT), in_thread(list, records)
    wait([result, rest], timeout=0.05)

    assert queue.cancel(job_id)

    with pytest.raises(ValueError, match=f"there is no job {job_id}"):
        result.result(TIMEOUT)
    assert rest.result(TIMEOUT) == []


def test_closing_a_store_interrupts_result_and_watch(store: Any, queue: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: X8, Q16."""
    job_id = queue.enqueue("x", keep_done=60)
    calls = [in_thread(queue.result, job_id, wait=TIMEOUT), in_thread(list, queue.watch(job_id))]
    wait(calls, timeout=0.05)

    store.close()

    for call in calls:
        with pytest.raises(StoreClosed):
            call.result(TIMEOUT / 2)


def test_watch_yields_each_change(queue: Any) -> None:
    """A heartbeat alone is not a change. Contract: Q16."""
    job_id = queue.enqueue("x", keep_done=60)
    records = queue.watch(job_id)
    assert next(records).state == "pending"
    job = queue.claim_one()
    assert next(records).state == "processing"
    job.progress(0.5)
    assert job.heartbeat()
    assert next(records).progress == (0.5, "")
    assert job.heartbeat()
    assert job.ack(17)
    assert next(records).result == 17
    assert list(records) == []
    assert [record.state for record in queue.watch(job_id)] == ["done"]
    assert list(queue.watch(10**9)) == []


# Progress


def test_progress_is_stored_by_the_next_heartbeat(queue: Any) -> None:
    """The latest value wins and outlives the attempt. Contract: Q16."""
    ids = queue.enqueue_many([JobSpec(number, keep_done=60) for number in range(3)])
    jobs = queue.claim_batch("worker", 3)

    def progress() -> list[Any]:
        return [queue.get_job(job_id).progress for job_id in ids]

    jobs[0].progress(0.1, "page 10 of 100")
    jobs[0].progress(0.4, "page 40 of 100 – é\0")
    assert progress() == [None, None, None]
    assert jobs[0].heartbeat()
    stored = (0.4, "page 40 of 100 – é\ufffd")
    assert progress() == [stored, None, None]

    jobs[1].progress(1)
    assert queue.heartbeat_batch(jobs) == []
    assert progress() == [stored, (1.0, ""), None]

    assert jobs[0].ack()
    assert jobs[1].fail("no")
    assert progress() == [stored, (1.0, ""), None]
    assert queue.redrive([ids[1]]).ids == [ids[1]]
    assert progress() == [stored, None, None]


def test_progress_of_a_lost_lease_is_not_stored(queue: Any, clock: Any) -> None:
    """Contract: Q6, Q16."""
    job_id = queue.enqueue("x")
    lost = queue.claim_one(visibility=10)
    clock.advance(11)
    job = queue.claim_one()
    for lease, done in ((lost, 0.9), (job, 0.1)):
        lease.progress(done)
        assert lease.heartbeat() == (lease is job)
    assert queue.get_job(job_id).progress == (0.1, "")


def test_progress_in_a_transaction(store: Any, queue: Any) -> None:
    """Contract: X1, Q16."""
    job_id = queue.enqueue("x")
    job = queue.claim_one()
    job.progress(0.5)
    with store.transaction() as tx:
        assert job.heartbeat(tx=tx)
    assert queue.get_job(job_id).progress == (0.5, "")


def test_progress_allows_for_rounding_errors(queue: Any) -> None:
    """Contract: Q16."""
    job_id = queue.enqueue("x")
    job = queue.claim_one()
    for done, stored in ((1.0000000000000007, 1), (-7e-16, 0), (1.000001, 1), (-0.000001, 0)):
        job.progress(done)
        assert job.heartbeat()
        assert queue.get_job(job_id).progress == (stored, "")


def test_progress_goes_from_0_to_1(queue: Any) -> None:
    """Contract: C6, Q16."""
    queue.enqueue("x")
    job = queue.claim_one()
    for done in (-0.01, 1.01, float("nan"), float("inf")):
        with pytest.raises(ValueError, match="from 0 to 1"):
            job.progress(done)
    for invalid in (("0.5", ""), (True, ""), (0.5, None)):
        with pytest.raises(TypeError, match="from 0 to 1"):
            job.progress(*invalid)
