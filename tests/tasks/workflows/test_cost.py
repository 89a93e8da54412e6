"""Sleeping workflows cost nothing. `ROTA_TEST_SCALE=10` uses 100,000 of them. Contract: F12, F15."""

import os
from collections.abc import Callable
from contextlib import closing

import pytest
import redis

import rota
from engines.postgres.test_cost import cost as count_pages
from rota.core.models import Settlement
from rota.core.units import DAY
from rota.testing import ManualClock
from support.sqlite import count_steps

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


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"], indirect=True)
def test_sleeping_workflows_do_not_slow_claims_or_sweeps(engine: str, request: pytest.FixtureRequest) -> None:
    url = request.getfixturevalue("quiet_postgres_url" if engine == "postgresql" else "url")
    options = {"pool_size": 1, "notify": False} if engine == "postgresql" else {}
    with rota.open(url, clock=ManualClock(), **options) as store:
        queue = store.queue("default")

        def cycle() -> None:
            queue.enqueue("plain")
            queue.claim_one().ack()

        def measure(action: Callable[[], object]) -> float:
            if engine == "postgresql":
                return count_pages(store.session.engine, action)
            return count_steps(store, action) if engine == "sqlite" else count_commands(url, action)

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
