"""Workflows and other jobs do not slow each other. `ROTA_TEST_SCALE=10` uses 100,000. Contract: F12, F14, F15."""

import os
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Any

import pytest
import redis

import rota
from engines.postgres.test_cost import cost as count_pages
from rota.model.rows import Settlement
from rota.testing import ManualClock
from rota.utils.units import DAY
from support.sqlite import count_steps

pytestmark = [pytest.mark.long, pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"], indirect=True)]
THOUSANDS = max(int(os.environ.get("ROTA_TEST_SCALE", "1")) ** 2, 8)


def add_sleepers(queue: rota.Queue, thousands: int) -> None:
    for _ in range(thousands):
        queue.enqueue_many(range(1000))
        jobs = queue.claim_batch("worker", 1000)
        queue.context.engine.settle([Settlement(job.claim, "release", DAY, wake_on="sleep:a") for job in jobs])


def count_commands(url: str, action: Callable[[], object]) -> int:
    with closing(redis.Redis.from_url(url.replace("valkey:", "redis:").partition("?")[0])) as client:
        before = client.info("stats")["total_commands_processed"]
        action()
        return client.info("stats")["total_commands_processed"] - before


@pytest.fixture
def store(engine: str, request: pytest.FixtureRequest) -> Iterator[rota.Store]:
    url = request.getfixturevalue("quiet_postgres_url" if engine == "postgresql" else "url")
    options = {"pool_size": 1, "notify": False} if engine == "postgresql" else {}
    with rota.open(url, clock=ManualClock(), **options) as store:
        yield store


@pytest.fixture
def measure(store: rota.Store, engine: str, request: pytest.FixtureRequest) -> Callable[[Callable[[], object]], float]:
    """A function that counts the store's work for an action."""
    if engine == "postgresql":
        return partial(count_pages, store.session.engine)
    return (
        partial(count_steps, store) if engine == "sqlite" else partial(count_commands, request.getfixturevalue("url"))
    )


def test_other_jobs_do_not_slow_the_list_of_workflows(store: rota.Store, measure: Any) -> None:
    queue, costs = store.queue("default"), []
    for _ in range(5):
        queue.signal(queue.enqueue("workflow", delay=60), "go", 1)
    for count in (500, 10_000):
        queue.enqueue_many(range(count))
        for job in queue.claim_batch("worker", count // 10)[::2]:
            job.fail()
        costs.append(min(measure(store.workflows) for _ in range(3)))

    assert len(store.workflows()) == 5
    assert costs[1] <= 2 * costs[0]


def test_the_list_of_workflows_reaches_past_successful_ones(store: rota.Store) -> None:
    queue = store.queue("default")
    queue.signal(oldest := queue.enqueue("workflow", delay=60), "go", 1)
    queue.enqueue_many([rota.JobSpec(None, keep_done=60)] * 1100)
    jobs = queue.claim_batch("worker", 1100)
    queue.context.engine.settle([Settlement(job.claim, "release", 0, wake_on="sleep:a") for job in jobs])
    assert queue.ack_batch(queue.claim_batch("worker", 1100), "worker") == 1100

    assert [job.id for job in store.workflows()] == [oldest]


def test_sleeping_workflows_do_not_slow_claims_or_sweeps(store: rota.Store, measure: Any) -> None:
    queue = store.queue("default")

    def cycle() -> None:
        queue.enqueue("plain")
        queue.claim_one().ack()

    costs = []
    for thousands in (1, 1, THOUSANDS - 2):  # The first round warms the store up.
        add_sleepers(queue, thousands)
        # The minimum leaves out one-off work, such as pruning dead rows.
        costs.append([min(measure(action) for _ in range(5)) for action in (cycle, queue.sweep_expired)])
    print("claim and sweep", costs)
    for few, many in zip(*costs[1:], strict=True):
        assert many <= 2 * few  # B-trees get deeper.

    assert queue.purge() == 1000 * THOUSANDS
    queue.sweep_expired()
    assert store.session.engine.transfer.dump("checkpoint", None, 10) == ([], None)
