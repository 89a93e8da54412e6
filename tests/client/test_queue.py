"""Queue features that the client builds on top of the engine protocol."""

from __future__ import annotations

from typing import Any

import pytest

import rota
from rota.testing import ManualClock


@pytest.fixture
def store(open_store: Any, url: str, clock: ManualClock) -> Any:
    """An empty store on each engine."""
    return open_store(url=url, clock=clock)


@pytest.mark.parametrize("engine", ["memory", "sqlite", "postgresql", "valkey"])
def test_job_cannot_be_settled_through_another_queue_or_store(
    open_store: Any, engine: str, store: Any, queue: Any
) -> None:
    """Even if the jobs have the same queue, ID and token, as they do in two memory stores. Contract: Q6, Q9."""
    other = open_store(url="memory://").queue("mail")
    queue.enqueue("own")
    other.enqueue("foreign")
    job, foreign = queue.claim_one("worker"), other.claim_one("worker")
    assert engine != "memory" or (job.id, job.claim.token) == (foreign.id, foreign.claim.token)

    assert store.queue("other").ack_batch([job]) == 0
    assert queue.ack_batch([foreign]) == queue.ack_batch([foreign], "worker") == 0
    assert [lost.payload for lost in queue.heartbeat_batch([foreign, job])] == ["foreign"]
    assert store.queue("mail").ack_batch([job]) == 1


def test_outage_is_reported_while_jobs_are_still_retrying(store: Any, clock: ManualClock) -> None:
    """Contract: D2."""
    queue = store.queue("mail", max_attempts=20, backoff=600)
    queue.enqueue_many(range(4))
    *refused, invalid = queue.claim_batch("worker", 4)
    invalid.retry(KeyError("address"))
    for job in refused:
        clock.advance(1)
        job.retry(ConnectionError(f"port {job.payload} refused"))
    queue.enqueue("scheduled", delay=60)

    outage, bug = queue.failures(retrying=True)

    assert (outage.error, outage.message, outage.example) == ("ConnectionError", "port 2 refused", refused[-1].id)
    assert (outage.count, outage.capped, outage.retrying) == (3, False, True)
    assert (outage.first_at, outage.last_at, outage.minutes[-1]) == (1001, 1003, 3)
    assert queue.failures() == []
    assert queue.failures(rota.DeadLetterFilter(error="KeyError"), retrying=True) == [bug]
    assert queue.failures(rota.DeadLetterFilter(since=1001), retrying=True) == [outage]
    assert queue.failures(retrying=True, limit=1) == [outage]


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_retrying_failures_are_capped(queue: Any) -> None:
    queue.enqueue_many(range(1_001))
    for job in queue.claim_batch("worker", 1_001):
        job.retry("unavailable")

    assert [(group.count, group.capped) for group in queue.failures(retrying=True)] == [(1_000, True)]


def test_scheduled_and_retrying_jobs_are_listed_separately(queue: Any) -> None:
    retrying = queue.enqueue("retrying")
    queue.claim_one().retry("unavailable")
    scheduled = queue.enqueue("scheduled", delay=60)
    ready = queue.enqueue("ready")

    assert [job.id for job in queue.jobs("retrying")] == [retrying]
    assert [job.id for job in queue.jobs("scheduled")] == [scheduled]
    assert [job.id for job in queue.jobs("pending", newest_first=True)] == [ready, scheduled, retrying]


def test_purge_deletes_selected_dead_jobs_or_one_error_group(queue: Any) -> None:
    ids = queue.enqueue_many(["timeout", "timeout", "invalid", "invalid", "pending"])
    for job in queue.claim_batch("worker", 4):
        job.fail(job.payload)

    assert queue.purge("dead", ids=[]) == 0
    assert queue.purge("dead", ids=[ids[2], ids[4]]) == 1
    assert queue.purge("dead", where=rota.DeadLetterFilter(cause=queue.failures()[0].cause)) == 2
    assert [job.id for job in queue.jobs()] == ids[3:]


def test_lost_worker_is_distinguished_from_a_reported_failure(store: Any, clock: ManualClock) -> None:
    queue = store.queue("mail", max_attempts=2, backoff=0, visibility=10)
    queue.enqueue_many(["reported", "crashed"])
    for job in queue.claim_batch("worker", 2):
        job.retry("first attempt")
    reported, _ = queue.claim_batch("worker", 2)
    reported.retry()
    clock.advance(11)
    assert queue.claim_one() is None

    assert {job.payload: job.worker_lost for job in queue.dead_letters()} == {"reported": False, "crashed": True}


def test_options_are_read_from_the_store(store: Any, queue: Any) -> None:
    store.configure("mail", rate="60/m")

    assert queue.options().items() >= {("rate", "60/m"), ("ordered", False)}
