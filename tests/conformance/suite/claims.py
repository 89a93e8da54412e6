"""Claiming jobs, leases and lease expiry."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from itertools import cycle
from typing import Any

import pytest

from conformance.suite.fixtures import TIMEOUT, claimed
from rota import JobSpec
from rota.engines.protocol import Engine
from rota.model.rows import ClaimRequest
from rota.testing.clock import ManualClock

SETTLEMENTS = ["ack", "retry", "fail", "release", "heartbeat"]


def test_claim_leases_a_job_to_one_worker(queue: Any, clock: ManualClock) -> None:
    """Contract: Q4."""
    job_id = queue.enqueue({"to": "ada"}, group="ada", name="send", priority=3, expires=60, headers={"trace": "1"})
    clock.advance(5)

    job = queue.claim_one("worker-1")

    assert (job.id, job.queue, job.group, job.name, job.payload) == (job_id, "mail", "ada", "send", {"to": "ada"})
    assert (job.priority, job.attempts, job.max_attempts, job.releases, job.headers) == (3, 1, 3, 0, {"trace": "1"})
    assert (job.run_at, job.enqueued_at, job.expires_at) == (1000.0, 1000.0, 1060.0)
    assert (job.worker_id, job.claimed_at, job.claim_expires_at, job.last_error) == ("worker-1", 1005, 1305, None)
    record = queue.get_job(job_id)
    assert (record.state, record.attempts, record.worker_id) == ("processing", 1, "worker-1")
    assert (record.claimed_at, record.claim_expires_at) == (1005, 1305)
    assert queue.claim_one() is None


def test_claim_can_override_the_visibility_timeout(queue: Any) -> None:
    """The override applies to that lease only. Contract: Q4."""
    queue.enqueue("x", visibility=20)

    job = queue.claim_one(visibility=3)
    assert job.claim_expires_at == 1003
    assert job.release()
    assert queue.claim_one().claim_expires_at == 1020


def test_min_priority_skips_lower_priorities(queue: Any) -> None:
    """Contract: L1, Q4."""
    queue.enqueue_many([JobSpec("normal"), JobSpec("high", priority=5), JobSpec("higher", priority=6, group="a")])
    queue.enqueue("low", priority=-1)

    assert [job.payload for job in queue.claim_batch("worker", 9, min_priority=5)] == ["higher", "high"]
    assert queue.claim_one(min_priority=1) is None
    assert [job.payload for job in queue.claim_batch("worker", 9, min_priority=0)] == ["normal"]


def test_empty_worker_id_is_rejected(queue: Any) -> None:
    """An omitted ID is generated. Contract: Q4."""
    queue.enqueue("x")

    with pytest.raises(ValueError, match="worker_id must not be empty"):
        queue.claim_one("")
    with pytest.raises(ValueError, match="worker_id must not be empty"):
        queue.claim_batch("", 1)

    assert queue.claim_one().worker_id


def test_claim_dead_letters_jobs_whose_last_lease_expired(queue: Any, clock: ManualClock) -> None:
    """Contract: Q4."""
    queue.enqueue_many([JobSpec("last attempt", max_attempts=1), "next"])
    queue.claim_one(visibility=10)

    clock.advance(10)
    assert claimed(queue) == ["next"]
    assert queue.dead_letters() == []
    clock.advance(0.000001)
    assert claimed(queue) == []

    (dead,) = queue.dead_letters()
    assert (dead.payload, dead.reason) == ("last attempt", "max attempts exceeded")


@pytest.mark.parametrize("end", ["lease expiry", "retry", "both"])
def test_job_is_delivered_exactly_max_attempts_times(queue: Any, clock: ManualClock, end: str) -> None:
    """Reclaiming after lease expiry consumes an attempt. Contract: Q5."""
    queue.enqueue("x", max_attempts=4)

    attempts = []
    while (job := queue.claim_one(visibility=10)) is not None:
        attempts.append(job.attempts)
        if end == "retry" or (end == "both" and job.attempts % 2):
            assert job.retry("failed", delay=0)
        clock.advance(11)

    assert attempts == [1, 2, 3, 4]
    assert [dead.reason for dead in queue.dead_letters()] == ["max attempts exceeded"]


def test_job_can_have_unlimited_attempts(store: Any) -> None:
    """Contract: Q5."""
    queue = store.queue("mail", max_attempts=math.inf)
    queue.enqueue("x")

    for attempt in range(1, 20):
        job = queue.claim_one()
        assert job.attempts == attempt
        assert job.retry(delay=0)


def test_job_is_redelivered_after_lease_expiry(queue: Any, clock: ManualClock) -> None:
    """Contract: Q3, Q5."""
    queue.enqueue("x")
    first = queue.claim_one("worker-1", visibility=10)

    clock.advance(10.000001)
    second = queue.claim_one("worker-2")

    assert (second.id, second.attempts, second.worker_id) == (first.id, 2, "worker-2")
    assert not first.ack()
    assert second.ack()


@pytest.mark.parametrize("group", [None, "a"])
@pytest.mark.parametrize("settlement", SETTLEMENTS)
def test_lease_expires_one_microsecond_after_its_deadline(
    queue: Any, clock: ManualClock, settlement: str, group: str | None
) -> None:
    """Only a transport accepts a late settlement. Contract: Q6."""
    queue.enqueue_many(JobSpec(n, group=group) for n in (1, 2))
    in_time, too_late = queue.claim_batch("worker", 2, visibility=10)

    clock.advance(10)
    assert queue.claim_one() is None
    assert getattr(in_time, settlement)() is True

    clock.advance(0.000001)
    before = queue.get_job(too_late.id)
    assert getattr(too_late, settlement)() is False
    assert queue.get_job(too_late.id) == before
    assert too_late.id in [job.id for job in queue.claim_batch("worker", 2)]


@pytest.mark.parametrize("settlement", SETTLEMENTS)
def test_superseded_lease_is_invalid(queue: Any, clock: ManualClock, settlement: str) -> None:
    """Even if the same worker reclaimed the job. Contract: Q6."""
    queue.enqueue("x")
    old = queue.claim_one("worker", visibility=10)
    clock.advance(11)
    new = queue.claim_one("worker")

    assert getattr(old, settlement)() is False

    assert new.ack()


@pytest.mark.parametrize("end", ["ack", "retry", "fail", "release"])
def test_lease_can_be_settled_only_once(queue: Any, end: str) -> None:
    """Contract: Q7."""
    queue.enqueue("x", keep_done=60)
    job = queue.claim_one()
    assert getattr(job, end)()
    before = queue.get_job(job.id)

    for settlement in SETTLEMENTS:
        assert getattr(job, settlement)() is False

    assert queue.get_job(job.id) == before


@pytest.mark.parametrize("visibility", [0.02, 0.4])
def test_lease_expires_on_the_real_clock(open_store: Callable[..., Any], visibility: float) -> None:
    """Contract: Q3, C3, L4."""
    queue = open_store(clock=None).queue("mail")
    first, _ = queue.enqueue_many(["x", "y"])

    assert queue.claim_one(visibility=visibility).id == first
    time.sleep(visibility + 0.01)
    job = queue.claim_one(visibility=60)
    assert (job.id, job.attempts) == (first, 2)
    assert job.heartbeat(visibility)
    time.sleep(visibility + 0.01)
    assert [job.payload for job in queue.peek()] == ["x", "y"]
    assert [job.attempts for job in queue.claim_batch("worker", 2)] == [3, 1]


def test_expired_job_is_never_claimed(queue: Any, clock: ManualClock) -> None:
    """Not even after its lease expires. Contract: Q3, Q12."""
    queue.enqueue_many([JobSpec("a", expires=10), JobSpec("b", expires=10)])

    clock.advance(9.999999)
    assert claimed(queue, 1) == ["a"]
    clock.advance(0.000001)
    assert queue.claim_one() is None
    clock.advance(1000)
    assert queue.claim_one() is None


@pytest.mark.parametrize("n", [0, -1])
def test_claiming_no_jobs_has_no_effect(store: Any, engine: Engine, queue: Any, clock: ManualClock, n: int) -> None:
    """It neither dead-letters exhausted jobs nor stores queue options. Contract: C6, Q4."""
    queue.enqueue("x", max_attempts=1)
    queue.claim_one(visibility=1)
    clock.advance(2)
    before = queue.jobs()

    assert queue.claim_batch("worker", n) == []
    assert engine.queue("mail", {}).claim(ClaimRequest("worker", n)).claims == []
    assert store.queue("other", ordered=True).claim_batch("worker", n) == []

    assert (queue.jobs(), store.queues()) == (before, ["mail"])


@pytest.mark.parametrize("group", [None, "a"])
def test_prefetch_stops_before_a_last_attempt(engine: Engine, queue: Any, group: str | None) -> None:
    """Contract: Q4."""
    ids = queue.enqueue_many(JobSpec("x", group=group, max_attempts=attempts) for attempts in (1, 2, 1, 2, 2, 2))

    def claim(n: int, prefetch: int) -> list[int]:
        return [
            lease.id for lease in engine.queue("mail", {}).claim(ClaimRequest("worker", n, None, None, prefetch)).claims
        ]

    assert claim(1, prefetch=9) == ids[:2]
    assert claim(0, prefetch=9) == []
    assert (queue.get_job(ids[2]).attempts, queue.get_job(ids[2]).releases) == (0, 0)
    assert claim(1, prefetch=1) == ids[2:4]
    assert claim(0, prefetch=9) == ids[4:]


@pytest.mark.parametrize("groups", [[None], ["a"], ["a", "b"]])
def test_claim_ends_with_the_job_that_reaches_its_byte_limit(engine: Engine, queue: Any, groups: list[Any]) -> None:
    """Contract: Q4."""
    # The limit counts UTF-8 bytes, whether or not the engine compresses the payloads or reads them separately.
    sizes = [10, 10, 20_000, 10, 10, 10, 10, 50_000, 10, 10]
    ids = queue.enqueue_many(JobSpec("é" * (size // 2 - 1), group=group) for size, group in zip(sizes, cycle(groups)))

    def claim(n: int, max_bytes: int) -> list[int]:
        result = engine.queue("mail", {}).claim(ClaimRequest("worker", n, prefetch=10 - n, max_bytes=max_bytes))
        assert all(len(each.payload.encode()) == sizes[ids.index(each.id)] for each in result.claims)
        return [each.id for each in result.claims]

    assert claim(10, max_bytes=20_020) == ids[:3]
    assert (queue.get_job(ids[3]).state, queue.get_job(ids[3]).attempts) == ("pending", 0)
    assert claim(1, max_bytes=11) == ids[3:5]
    assert claim(0, max_bytes=20) == ids[5:7]
    assert claim(10, max_bytes=1) == ids[7:8]
    assert claim(10, max_bytes=21) == ids[8:]


def test_exchange_obeys_the_byte_limit(engine: Engine, store: Any) -> None:
    """Contract: Q4."""
    ids = store.queue("ordered", ordered=True).enqueue_many(JobSpec("x" * 98, group=group) for group in "abcabc")
    queue = engine.queue("ordered", {})
    heads = queue.claim(ClaimRequest("worker", 3)).claims

    states, result = queue.exchange(heads, ClaimRequest("worker", 3, max_bytes=200))

    assert (list(states), [each.id for each in result.claims]) == (["done"] * 3, ids[3:5])


@pytest.mark.parametrize("grouped", [False, True])
def test_claim_stops_after_a_suspect_or_passes_over_it(
    engine: Engine, queue: Any, clock: ManualClock, grouped: bool
) -> None:
    """Contract: Q4."""

    def enqueue(numbers: range) -> list[int]:
        return list(queue.enqueue_many(JobSpec(n, group=str(n) if grouped else None, max_attempts=2) for n in numbers))

    def claim(n: int, suspects: Any) -> list[tuple[int, bool]]:
        claims = engine.queue("mail", {}).claim(ClaimRequest("worker", n, None, None, 0, suspects)).claims
        return [(lease.id, lease.is_suspect) for lease in claims]

    suspects = enqueue(range(40))
    queue.claim_batch("crashed", 40, visibility=1)
    clock.advance(2)
    assert queue.claim_one().release()
    clock.advance(1)
    healthy = enqueue(range(40, 43))

    assert claim(2, "none") == [(job_id, False) for job_id in healthy[:2]]
    first = claim(9, "first")
    assert claim(9, "none") == [(healthy[2], False)]
    assert len(first) == 1
    urgent = queue.enqueue("healthy", priority=1)
    ahead, second = claim(9, "first")
    assert ahead == (urgent, False)
    assert sorted([*first, second, *claim(99, "any")]) == [(job_id, True) for job_id in suspects]


def test_prefetch_consumes_rate_only_for_claimed_jobs(store: Any, engine: Engine) -> None:
    """Contract: Q4, R2."""
    queue = store.queue("mail", rate="1/h burst 3", rate_per_group="1/h burst 3", max_attempts=1)
    queue.enqueue_many(JobSpec(n, group="a") for n in range(5))

    assert len(engine.queue("mail", {}).claim(ClaimRequest("worker", 1, None, None, 9)).claims) == 1

    assert claimed(queue) == [1, 2]


def test_each_exhausted_job_is_reported_to_one_claim(
    engine: Engine, queue: Any, clock: ManualClock, in_thread: Any
) -> None:
    """Contract: Q4."""
    failed, *abandoned = queue.enqueue_many([JobSpec("x", max_attempts=1)] * 20)
    assert queue.claim_batch("crashed", 20, visibility=1)[0].retry()
    clock.advance(2)
    assert queue.peek() == []

    calls = [in_thread(engine.queue("mail", {}).claim, ClaimRequest("worker", 1)) for _ in range(4)]

    assert sorted(job_id for call in calls for job_id in call.result(TIMEOUT).dead_ids) == abandoned
    assert [job.id for job in queue.dead_letters() if not job.worker_lost] == [failed]
    (failure,) = queue.get_job(abandoned[0]).failures
    assert (failure.worker_id, failure.seconds, failure.error) == ("crashed", 1, "worker lost")
