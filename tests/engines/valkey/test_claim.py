"""The cost of claims and polls, and the wake-ups between them."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

import rota
from rota import JobSpec
from rota.testing import ManualClock
from support.valkey import Server


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def store(valkey_url: str, clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open(valkey_url, clock=clock) as store:
        yield store


def count_commands(server: Server, pattern: bytes = rb"\w+") -> int:
    """Return how many matching commands the server has run, including those inside functions."""
    return sum(map(int, re.findall(rb"cmdstat_%b:calls=(\d+)" % pattern, server.execute("INFO", "commandstats"))))


def test_a_thousand_jobs_take_a_few_dozen_commands(valkey_server: Server, store: rota.Store) -> None:
    queue = store.queue("mail")
    before = count_commands(valkey_server)

    queue.enqueue_many(range(1000))
    assert queue.ack_batch(queue.claim_batch("worker", 1000), "worker") == 1000

    assert count_commands(valkey_server) - before < 100


def test_expired_jobs_are_skipped_in_short_calls(valkey_server: Server, store: rota.Store, clock: ManualClock) -> None:
    """Contract: C8."""
    queue = store.queue("mail")
    queue.enqueue_many([JobSpec(n, group=f"g{n % 7}", expires=5, priority=1) for n in range(4000)])
    live_ids = queue.enqueue_many(["live"] * 3)
    clock.advance(6)

    assert valkey_server.count_calls(queue.claim_one) >= 4
    assert [job.id for job in queue.jobs("processing")] == live_ids[:1]


@pytest.mark.parametrize("groups", [900, 30])
def test_ordered_jobs_that_come_due_out_of_order_all_finish(store: rota.Store, clock: ManualClock, groups: int) -> None:
    """Contract: C8, L5."""
    queue = store.queue("mail", ordered=True)
    queue.enqueue_many([JobSpec(n, group=str(n % groups), delay=2000 - n) for n in range(1800)])
    clock.advance(2000)
    acked = 0

    while jobs := queue.claim_batch("worker", 100):
        acked += queue.ack_batch(jobs, "worker")

    assert (acked, queue.stats().pending) == (1800, 0)


def test_an_ordered_job_can_finish_before_its_timer_if_the_clock_goes_back(
    store: rota.Store, clock: ManualClock
) -> None:
    """The timer must not outlive the job. Contract: L5."""
    queue = store.queue("mail", ordered=True)
    queue.enqueue_many([JobSpec("first", group="ada"), JobSpec("second", group="ada", delay=10)])
    (first,) = queue.claim_batch("worker", 2)
    clock.advance(11)
    assert first.ack()
    clock.advance(-2)
    assert queue.ack_batch(queue.claim_batch("worker", 2), "worker") == 1
    clock.advance(2)

    assert queue.claim_one() is None


def test_a_job_whose_expiry_the_clock_passes_twice_is_not_claimed(store: rota.Store, clock: ManualClock) -> None:
    """Its timer ran the first time. Contract: Q3."""
    queue = store.queue("mail")
    queue.enqueue("x", expires=10)
    (job,) = queue.claim_batch("worker", 1)
    clock.advance(11)
    assert queue.claim_one() is None
    clock.advance(-2)
    assert job.release()
    clock.advance(2)

    assert queue.claim_one() is None


def test_polling_is_one_call_for_any_number_of_queues(valkey_server: Server, store: rota.Store) -> None:
    """Contract: X8."""
    store.queue("queue-7", partitions=4).enqueue("x")
    names = [f"queue-{n}" for n in range(200)]

    assert valkey_server.count_calls(lambda: store.session.engine.poll(names)) == 1
    assert count_commands(valkey_server, rb"(?:set|hset|hdel|zadd|zrem)") == 0


def test_an_enqueue_publishes_only_if_workers_may_be_idle(valkey_server: Server, store: rota.Store) -> None:
    """Contract: X7."""
    queue = store.queue("mail")

    def enqueue_publishes() -> bool:
        before = count_commands(valkey_server, b"publish")
        queue.enqueue("x")
        return count_commands(valkey_server, b"publish") > before

    assert enqueue_publishes()
    assert not enqueue_publishes()
    assert len(queue.claim_batch("worker", 2)) == 2
    assert enqueue_publishes()
    assert queue.claim_one(min_priority=5) is None
    assert enqueue_publishes()
    assert not enqueue_publishes()


def test_a_page_of_a_group_does_not_read_all_its_jobs(valkey_server: Server, store: rota.Store) -> None:
    """Contract: Q14."""
    queue = store.queue("mail")
    queue.enqueue_many(JobSpec(0, group=group) for group in ["ada", "bob"] * 3_000)
    before = count_commands(valkey_server, rb"zrangebylex")

    assert len(queue.jobs(group="ada", limit=10)) == 10

    # Two reads of each index in ID order, and none of the group's own.
    assert count_commands(valkey_server, rb"zrangebylex") - before == 6
