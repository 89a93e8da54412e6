"""Time precision, injected clocks and clock skew."""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import pytest

from conformance.suite.fixtures import TIMEOUT, claimed, drain
from rota import JobSpec
from rota.testing.clock import ManualClock


def test_times_are_whole_microseconds(queue: Any, clock: ManualClock) -> None:
    """Including the distant past and future. Contract: C1."""
    job = queue.get_job(queue.enqueue("x", delay=0.1 + 0.2, visibility=1.0000004))
    assert (job.run_at, job.visibility) == (1000.3, 1.0)

    for instant in (datetime(1931, 5, 6, 7, 8, 9, 123456, UTC), datetime(9999, 12, 31, 23, 59, 59, 999999, UTC)):
        microseconds = (instant - datetime(1970, 1, 1, tzinfo=UTC)) // timedelta(microseconds=1)
        assert queue.get_job(queue.enqueue("x", run_at=instant)).run_at == microseconds / 1_000_000


def test_time_zero_is_a_time_like_any_other(queue: Any, clock: ManualClock) -> None:
    """A test's clock may well start there. Contract: C1, C6."""
    clock.set(0)
    queue.enqueue_many(
        [JobSpec("done", group="a", keep_done=60), JobSpec("dead", group="a", unique_key="k", unique_for=1)]
    )
    assert queue.claim_one().ack()
    assert queue.claim_one().fail()
    queue.pause(until=0)
    assert not queue.stats().paused
    clock.advance(1)

    done, dead = queue.jobs()
    assert (done.done_at, dead.died_at) == (0, 0)
    assert (queue.groups(), queue.find_key("k"), queue.claim_one()) == ([], None, None)


def test_deadlines_can_fall_on_time_zero(open_store: Callable[..., Any]) -> None:
    """Contract: C1, C4, C6."""
    clock = ManualClock(-10, autojump=True)
    store = open_store(clock=clock)
    queue, transport = store.queue("mail"), store.transport("events")
    queue.enqueue_many([JobSpec("delayed", delay=10), JobSpec("paused", group="a")])
    queue.pause("a", until=0)
    transport.publish("a", "parked")
    lease = transport.claim()
    assert lease.heartbeat(10)
    assert transport.nack(lease, delay=10)

    assert sorted(job.payload for job in queue.claim_batch(n=2, wait=60)) == ["delayed", "paused"]
    assert (clock.now(), transport.claim()) == (0, None)


def test_range_of_a_duration_is_checked_after_rounding(queue: Any) -> None:
    """Contract: C1."""
    with pytest.raises(ValueError, match="visibility must be more than 0 seconds"):
        queue.enqueue("x", visibility=0.0000004)

    assert queue.enqueue("x", visibility=0.0000006)


def test_durations_and_timestamps_accept_several_types(queue: Any) -> None:
    """All public times are floats. Contract: C2."""
    for delay in (90, 90.0, timedelta(seconds=90)):
        assert queue.get_job(queue.enqueue("x", delay=delay)).run_at == 1090

    noon = datetime(2026, 7, 1, 12, tzinfo=UTC)
    for run_at in (noon, noon.astimezone(timezone(timedelta(hours=10))), noon.timestamp(), int(noon.timestamp())):
        job = queue.get_job(queue.enqueue("x", run_at=run_at))
        assert job.run_at == noon.timestamp()
        assert type(job.run_at) is float


def test_invalid_time_is_rejected_with_advice(queue: Any) -> None:
    """Contract: C2."""
    invalid: list[tuple[str, Any, type[Exception], str]] = [
        ("run_at", datetime(2026, 7, 1, 12), ValueError, "make it aware"),
        ("delay", float("nan"), ValueError, "must be a finite number, got nan"),
        ("expires", float("inf"), ValueError, "must be a finite number, got inf"),
        ("visibility", True, TypeError, "must be seconds as int, float or timedelta, got True"),
        ("run_at", True, TypeError, "must be POSIX seconds or an aware datetime, got True"),
        ("delay", "5", TypeError, "must be seconds as int, float or timedelta, got '5'"),
    ]
    for option, value, error, message in invalid:
        with pytest.raises(error, match=f"{option}.*{message}"):
            queue.enqueue("x", **{option: value})

    assert queue.jobs() == []


def test_default_clock_is_real_time(open_store: Callable[..., Any]) -> None:
    """Contract: C3."""
    queue = open_store(clock=None).queue("mail")

    before = time.time()
    job = queue.get_job(queue.enqueue("x"))

    assert before - 1 < job.enqueued_at < time.time() + 1


def test_any_object_with_now_is_a_clock(open_store: Callable[..., Any]) -> None:
    """Contract: C3."""

    class Fixed:
        def now(self) -> float:
            return 1234.5

    queue = open_store(clock=Fixed()).queue("mail")
    queue.enqueue("x")
    job = queue.claim_one(visibility=10)

    assert (job.enqueued_at, job.claimed_at, job.claim_expires_at) == (1234.5, 1234.5, 1244.5)


@pytest.mark.parametrize("move", ["advance", "set"])
def test_moving_the_clock_wakes_blocking_calls(
    queue: Any, clock: ManualClock, in_thread: Callable[..., Any], move: str
) -> None:
    """Contract: C4."""
    queue.enqueue("later", delay=3600)
    claim = in_thread(queue.claim_one, wait=TIMEOUT)

    if move == "advance":
        clock.advance(3600)
    else:
        clock.set(4600)

    assert claim.result(TIMEOUT / 2).payload == "later"


def test_wait_uses_real_time_while_the_clock_is_frozen(queue: Any) -> None:
    """Contract: C4."""
    assert queue.claim_one(wait=0.05) is None


def test_autojump_advances_to_the_next_due_job(open_store: Callable[..., Any]) -> None:
    """Contract: C4."""
    clock = ManualClock(1000, autojump=True)
    queue = open_store(clock=clock).queue("mail")
    queue.enqueue("later", delay=3600)

    assert queue.claim_one(wait=600) is None
    assert clock.now() == 1600
    assert queue.claim_one(visibility=10, wait=86_400).payload == "later"
    assert clock.now() == 4600
    # A lease expires one microsecond after its deadline.
    assert queue.claim_one(wait=86_400).attempts == 2
    assert clock.now() == 4610.000001


def test_deadlines_need_no_background_thread(queue: Any, clock: ManualClock) -> None:
    """They are checked when jobs are claimed, renewed and settled. Contract: C5."""
    queue.enqueue_many(["a", "b", "c"])
    renewed, settled, _ = queue.claim_batch("worker", 3)

    clock.advance(1_000_000)

    assert not renewed.heartbeat()
    assert not settled.ack()
    assert claimed(queue) == ["a", "b", "c"]


def test_operation_reads_the_clock_once(open_store: Callable[..., Any]) -> None:
    """Contract: C7."""

    class Ticking:
        time = 1000

        def now(self) -> float:
            self.time += 1
            return self.time

    queue = open_store(clock=Ticking()).queue("mail")
    queue.enqueue_many([JobSpec(n, delay=0) for n in range(3)])

    assert len({(job.enqueued_at, job.run_at) for job in queue.jobs()}) == 1
    assert len({(job.claimed_at, job.claim_expires_at) for job in queue.claim_batch("worker", 3)}) == 1


def test_backward_clock_loses_no_job(queue: Any, clock: ManualClock) -> None:
    """Nor does it end a delay. Contract: C9, Q3."""
    queue.enqueue_many(JobSpec(n, group=f"group {n % 2}") for n in range(4))
    queue.enqueue_many([4, 5, JobSpec("not yet due", delay=60)])
    job = queue.claim_one()

    clock.set(10)
    queue.enqueue(6)
    queue.enqueue(7, delay=5)
    assert job.ack()

    # A job that was ready does not wait until the clock reaches its time again.
    early = drain(queue)
    assert {4, 5, 6} <= {*early} <= {1, 2, 3, 4, 5, 6}
    clock.set(1000)
    assert sorted([*early, *drain(queue)]) == [1, 2, 3, 4, 5, 6, 7]


def test_backward_clock_does_not_revive_a_superseded_lease(queue: Any, clock: ManualClock) -> None:
    """Contract: C9."""
    queue.enqueue("x")
    old = queue.claim_one("worker", visibility=10)
    clock.advance(11)
    new = queue.claim_one("worker", visibility=10)

    clock.advance(-8)

    assert not old.heartbeat()
    assert not old.ack()
    assert new.heartbeat()
    assert new.ack()
