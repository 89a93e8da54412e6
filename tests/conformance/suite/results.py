"""Results, and calls that wait for the end or a change of a job."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import wait
from typing import Any

import pytest

from conformance.suite.fixtures import PATIENCE
from rota import JobDead, JobSpec, StoreClosed


def test_the_result_of_a_job_that_has_ended(queue: Any) -> None:
    """Contract: Q16."""
    job_id = queue.enqueue("x", keep_done=60)
    assert queue.claim_one().ack({"sum": 17})
    assert queue.result(job_id) == {"sum": 17}
    assert queue.result(job_id, wait=PATIENCE) == {"sum": 17}


def test_a_call_that_waits_for_a_result_gets_it(
    open_store: Callable[..., Any], queue: Any, in_thread: Callable[..., Any]
) -> None:
    """Also when another store ends the job. Contract: Q16."""
    for worker in (queue, open_store().queue("mail")):
        job_id = queue.enqueue("x", keep_done=60)
        result = in_thread(queue.result, job_id, wait=PATIENCE)
        wait([result], timeout=0.05)
        assert worker.claim_one().ack(17)
        assert result.result(PATIENCE) == 17


def test_a_call_that_waits_for_a_result_gets_it_after_the_commit(
    store: Any, queue: Any, in_thread: Callable[..., Any]
) -> None:
    """Contract: X1, Q16."""
    job_id = queue.enqueue("x", keep_done=60)
    job = queue.claim_one()
    with store.transaction() as tx:
        job.ack(17, tx=tx)
        result = in_thread(queue.result, job_id, wait=PATIENCE)
        wait([result], timeout=0.05)
        assert not result.done()

    assert result.result(PATIENCE) == 17


def test_a_job_that_fails_for_good_has_no_result(queue: Any, in_thread: Callable[..., Any]) -> None:
    """Whether a call waits for it or comes later. A failed attempt is not the end. Contract: Q16."""
    job_id = queue.enqueue("x", keep_done=60, max_attempts=2)
    result = in_thread(queue.result, job_id, wait=PATIENCE)
    wait([result], timeout=0.05)
    assert queue.claim_one().retry("first error", delay=0)
    assert queue.claim_one().retry("last error")

    for call, argument in ((result.result, PATIENCE), (queue.result, job_id)):
        with pytest.raises(JobDead, match="last error") as caught:
            call(argument)
        assert (caught.value.record.id, caught.value.record.attempts) == (job_id, 2)


def test_a_job_that_has_not_ended_in_time(queue: Any) -> None:
    """The error says what the job waits for. Contract: Q16."""
    job_id = queue.enqueue("x", keep_done=60)
    with pytest.raises(TimeoutError, match="no worker has claimed it"):
        queue.result(job_id)
    queue.claim_one("vm-41")
    with pytest.raises(TimeoutError, match="vm-41"):
        queue.result(job_id, wait=0.01)


def test_a_result_that_is_not_kept(queue: Any) -> None:
    """The call does not wait for it. Contract: Q16."""
    job_id = queue.enqueue("x")
    with pytest.raises(ValueError, match="keep_done="):
        queue.result(job_id, wait=PATIENCE)
    assert queue.claim_one().ack(17)
    for missing in (job_id, 10**9):
        with pytest.raises(ValueError, match="keep_done="):
            queue.result(missing, wait=PATIENCE)


def test_a_job_that_is_cancelled_while_calls_wait_for_it(queue: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: Q10, Q16."""
    job_id = queue.enqueue("x", keep_done=60)
    records = queue.watch(job_id)
    assert next(records).state == "pending"
    result, rest = in_thread(queue.result, job_id, wait=PATIENCE), in_thread(list, records)
    wait([result, rest], timeout=0.05)

    assert queue.cancel(job_id)

    with pytest.raises(ValueError, match=f"there is no job {job_id}"):
        result.result(PATIENCE)
    assert rest.result(PATIENCE) == []


def test_closing_a_store_ends_calls_that_wait_for_a_job(store: Any, queue: Any, in_thread: Callable[..., Any]) -> None:
    """Contract: X8, Q16."""
    job_id = queue.enqueue("x", keep_done=60)
    calls = [in_thread(queue.result, job_id, wait=PATIENCE), in_thread(list, queue.watch(job_id))]
    wait(calls, timeout=0.05)

    store.close()

    for call in calls:
        with pytest.raises(StoreClosed):
            call.result(PATIENCE / 2)


def test_watching_a_job(queue: Any) -> None:
    """Each change gives a record, until the job has ended. Heartbeats alone are no changes. Contract: Q16."""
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


# -- Progress ----------------------------------------------------------------------------------------------------------


def test_progress_travels_with_the_next_heartbeat(queue: Any) -> None:
    """The last one counts, and stays when the job has ended. Contract: Q16."""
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


def test_progress_of_a_lost_claim_is_not_stored(queue: Any, clock: Any) -> None:
    """Contract: Q6, Q16."""
    job_id = queue.enqueue("x")
    lost = queue.claim_one(visibility=10)
    clock.advance(11)
    job = queue.claim_one()
    for one, done in ((lost, 0.9), (job, 0.1)):
        one.progress(done)
        assert one.heartbeat() == (one is job)
    assert queue.get_job(job_id).progress == (0.1, "")


def test_progress_in_a_transaction(store: Any, queue: Any) -> None:
    """Contract: X1, Q16."""
    job_id = queue.enqueue("x")
    job = queue.claim_one()
    job.progress(0.5)
    with store.transaction() as tx:
        assert job.heartbeat(tx=tx)
    assert queue.get_job(job_id).progress == (0.5, "")


def test_progress_goes_from_0_to_1(queue: Any) -> None:
    """Contract: C6, Q16."""
    queue.enqueue("x")
    job = queue.claim_one()
    for done in (-0.1, 1.1, float("nan"), float("inf")):
        with pytest.raises(ValueError, match="from 0 to 1"):
            job.progress(done)
    for wrong in (("0.5", ""), (True, ""), (0.5, None)):
        with pytest.raises(TypeError, match="from 0 to 1"):
            job.progress(*wrong)
