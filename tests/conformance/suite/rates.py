"""Rate limiting."""

from __future__ import annotations

from typing import Any

import pytest

from conformance.suite.fixtures import claimed, drain
from rota import JobSpec, Rate
from rota.testing.clock import ManualClock


def starts(queue: Any, clock: ManualClock, seconds: float, step: float = 0.25) -> list[float]:
    """Poll a queue every `step` seconds, and return the relative claim times."""
    started_at, times = clock.now(), []
    while clock.now() - started_at < seconds:
        for job in queue.claim_batch("worker", 100):
            times.append(job.claimed_at - started_at)
            job.ack()
        clock.advance(step)
    return times


def test_jobs_start_evenly_at_the_rate_of_their_queue(store: Any, clock: ManualClock) -> None:
    """Contract: R2."""
    queue = store.queue("jobs", rate="60/m")
    queue.enqueue_many(range(20))

    assert starts(queue, clock, 5) == [0, 1, 2, 3, 4]


def test_rate_is_exact_to_the_microsecond(store: Any, clock: ManualClock) -> None:
    """The first start counts as if it were 0.1 s late. Contract: R2, C1."""
    queue = store.queue("jobs", rate="1/m")
    queue.enqueue_many(range(20))

    assert claimed(queue) == [0]
    for number, seconds in enumerate([59.9, 60, 60], 1):
        clock.advance(seconds - 0.000001)
        assert queue.claim_one() is None
        clock.advance(0.000001)
        assert claimed(queue) == [number]


def test_next_due_time_follows_the_rate_only_if_a_job_waits_for_it(store: Any, clock: ManualClock) -> None:
    """Contract: R3, Q14."""
    queue = store.queue("jobs", rate="6/m")
    queue.enqueue_many(["first", JobSpec("later", delay=60)])
    assert drain(queue) == ["first"]
    assert queue.stats().next_due_at == 1060

    queue.enqueue("throttled")
    queue.pause(until=1030)
    assert queue.stats().next_due_at == 1030
    queue.resume()
    assert queue.stats().next_due_at == 1009.9
    clock.set(1009.899999)
    assert queue.stats().next_due_at == 1009.9


def test_burst_refills_over_time(store: Any, clock: ManualClock) -> None:
    """There are no fixed windows. Contract: R2."""
    queue = store.queue("jobs", rate=Rate(60, per=60, burst=5))
    queue.enqueue_many(range(200))

    assert len(claimed(queue)) == 5
    clock.advance(3)
    assert len(claimed(queue)) == 3
    clock.advance(3600)
    assert len(claimed(queue)) == 5
    assert len(starts(queue, clock, 60)) == 59


@pytest.mark.parametrize(
    ("rate", "burst"),
    [("50/s", 1), ("3000/m", 1), ("51/s", 2), ("500/s", 10), ("500/s burst 1", 1), ("1000/s burst 3", 3)],
)
def test_default_burst_is_20_ms_of_the_rate(store: Any, clock: ManualClock, rate: str, burst: int) -> None:
    """Contract: R2."""
    store.set_limit("api", rate=rate)
    queues = [
        store.queue("own", rate=rate),
        store.queue("shared", limits=["api"]),
        store.queue("each", rate_per_group=rate),
    ]

    for queue in queues:
        queue.enqueue_many(JobSpec(number, group="tenant") for number in range(30))
        assert len(claimed(queue)) == burst
    assert store.limits()[0].rate == queues[0].options()["rate"] == queues[2].options()["rate_per_group"] == rate


def test_a_stored_burst_of_one_does_not_conflict_with_the_default(store: Any, clock: ManualClock) -> None:
    """An older release stores `500/s` like this. Contract: R2, L9."""
    store.queue("jobs", rate="500/s burst 1").enqueue_many(range(30))
    queue = store.queue("jobs", rate="500/s")

    queue.enqueue("another")

    assert len(claimed(queue)) == 1
    with pytest.raises(ValueError, match="has rate='500/s burst 1', but this handle has rate='500/s burst 9'"):
        store.queue("jobs", rate="500/s burst 9").enqueue("refused")


def test_late_starts_lose_no_capacity(store: Any, clock: ManualClock) -> None:
    """A start may be late by half the interval, at most 0.1 s. Contract: R2."""
    queue = store.queue("jobs", rate="10/s")
    queue.enqueue_many(range(1000))

    assert len(starts(queue, clock, 10, step=0.03)) == 100 + 1


@pytest.mark.parametrize("end", ["retry", "release", "crash"])
def test_every_claim_counts_against_the_rate_limit(store: Any, clock: ManualClock, end: str) -> None:
    """Contract: R2."""
    queue = store.queue("jobs", rate="6/m")
    queue.enqueue(1)
    job = queue.claim_one("worker", visibility=1)

    assert end == "crash" or (job.retry(delay=0) if end == "retry" else job.release())

    clock.advance(9.8)
    assert queue.claim_one() is None
    clock.advance(0.2)
    assert claimed(queue) == [1]


def test_queues_share_a_rate(store: Any, clock: ManualClock) -> None:
    """A new rate takes effect immediately. Contract: R2."""
    store.set_limit("api", rate="1/h")
    mail, reports = store.queue("mail", limits=["api"]), store.queue("reports", limits=["api"])
    mail.enqueue_many([1, 2])
    reports.enqueue_many([1, 2])
    assert (claimed(mail), claimed(reports)) == ([1], [])

    clock.advance(60)
    store.set_limit("api", rate="1/s")
    clock.advance(1)

    assert (claimed(reports), claimed(mail)) == ([1], [])
    clock.advance(1)
    assert (claimed(mail), claimed(reports)) == ([2], [])


def test_rate_limit_survives_a_backward_clock(store: Any, clock: ManualClock) -> None:
    """Contract: R2, C9."""
    queue = store.queue("jobs", rate="1/m")
    queue.enqueue_many([JobSpec(n, run_at=0) for n in (1, 2)])
    assert len(claimed(queue, 1)) == 1

    clock.set(10)
    assert queue.claim_one() is None
    clock.advance(60)

    assert queue.claim_one() is not None


def test_group_rate_limit_survives_a_backward_clock(store: Any, clock: ManualClock) -> None:
    """Contract: R2, C9."""
    queue = store.queue("jobs", rate_per_group=Rate(1, per=60, burst=2))
    queue.enqueue_many([JobSpec(n, group="a", run_at=0) for n in range(5)])
    assert drain(queue) == [0, 1]

    clock.set(10)
    assert claimed(queue) == []
    assert queue.explain(group="a").until == 70
    clock.advance(60)
    assert drain(queue) == [2]
    clock.advance(60)
    assert drain(queue) == [3]


def test_each_group_has_its_own_rate(store: Any, clock: ManualClock) -> None:
    """A throttled group does not block the others. Contract: R2, R3."""
    queue = store.queue("jobs", rate_per_group="1/s")
    queue.enqueue_many([JobSpec(f"{group}{n}", group=group) for group in "ab" for n in range(3)])
    queue.enqueue_many(["x", "y"])

    assert sorted(claimed(queue)) == ["a0", "b0", "x", "y"]
    clock.advance(0.899999)
    queue.enqueue("c0", group="c")
    assert claimed(queue) == ["c0"]
    clock.advance(0.000001)
    assert queue.stats().next_due_at > clock.now()
    assert claimed(queue) == ["a1", "b1"]
    assert queue.peek() == []


def test_throttled_jobs_count_as_ready(store: Any) -> None:
    """Contract: R2, W3."""
    queue = store.queue("jobs", rate_per_group="1/s")
    queue.enqueue_many(JobSpec(n, group="a") for n in range(3))
    assert claimed(queue) == [0]
    assert queue.stats().ready == 2


def test_peek_skips_throttled_groups(store: Any, clock: ManualClock) -> None:
    """Contract: R2, Q14."""
    queue = store.queue("jobs", rate_per_group="1/s")
    queue.enqueue_many([JobSpec(f"{group}{n}", group=group, priority=ord(group)) for group in "abc" for n in range(2)])
    assert claimed(queue, 2) == ["c0", "b0"]

    queue.enqueue("low", priority=-1)

    assert [job.payload for job in queue.peek(1)] == ["a0"]
    assert [job.payload for job in queue.peek()] == ["a0", "low"]


@pytest.mark.parametrize("options", [{"max_running_per_group": 1}, {"max_running_per_group": 2}, {"ordered": True}])
def test_group_rate_combines_with_other_limits(store: Any, clock: ManualClock, options: dict[str, Any]) -> None:
    """Contract: R2, L3, L5."""
    queue = store.queue("jobs", rate_per_group=Rate(1, per=1, burst=2), **options)
    queue.enqueue_many([JobSpec(n, group="a") for n in range(9)])

    peeked, running = queue.peek(), queue.claim_batch("worker", 9)
    assert len(peeked) == len(running) == options.get("max_running_per_group", 1)
    queue.ack_batch(running)
    assert [job.payload for job in running] + drain(queue) == [0, 1]
    clock.advance(1)
    assert drain(queue) == [2]
    assert starts(queue, clock, 3) == [1, 2]


def test_group_rate_outlives_the_group(store: Any, clock: ManualClock) -> None:
    """Contract: R2, L8."""
    queue = store.queue("jobs", rate_per_group="1/s")
    queue.enqueue(1, group="a")
    assert drain(queue) == [1]
    assert queue.groups() == []

    queue.enqueue(2, group="a")
    assert claimed(queue) == []
    clock.advance(1)
    assert claimed(queue) == [2]


def test_new_group_rate_applies_to_throttled_groups(store: Any, clock: ManualClock) -> None:
    """Contract: R2, L9."""
    queue = store.queue("jobs", rate_per_group="1/h")
    queue.enqueue_many([JobSpec(n, group="a") for n in range(4)])
    assert claimed(queue) == [0]
    assert queue.claim_one() is None

    store.configure("jobs", rate_per_group="1/s")
    clock.advance(1)
    assert claimed(queue) == [1]
    assert queue.claim_one() is None

    store.configure("jobs", rate_per_group=None)
    assert claimed(queue) == [2, 3]


def test_priority_does_not_bypass_the_group_rate(store: Any, clock: ManualClock) -> None:
    """Contract: R2, L4."""
    queue = store.queue("jobs", rate_per_group="1/s")
    queue.enqueue_many([JobSpec(n, group="a") for n in range(3)])
    assert claimed(queue) == [0]

    queue.enqueue("urgent", group="a", priority=5)
    assert queue.claim_one() is None
    clock.advance(1)
    assert claimed(queue) == ["urgent"]


def test_invalid_limits_are_rejected(store: Any) -> None:
    """Contract: R2, C6."""
    invalid: list[dict[str, Any]] = [
        {"rate": "1000001/s"},
        {"rate": "60"},
        {"rate": "0/s"},
        {"rate_per_group": "1/week"},
        {"max_running": 0},
        {"limits": [""]},
    ]
    for options in invalid:
        with pytest.raises(ValueError, match=next(iter(options)).rstrip("s")):
            store.queue("jobs", **options)


def test_transport_has_no_rate_per_group(store: Any, transport: Any) -> None:
    """Its queue can have the other limits. Contract: R2."""
    for _ in range(2):
        transport.publish("a", 1)
    transport.publish("b", 1)
    with pytest.raises(ValueError, match="rate_per_group"):
        store.configure("events", rate_per_group="1/s")

    store.configure("events", max_running=1)
    assert transport.claim() is not None
    assert transport.claim() is None
