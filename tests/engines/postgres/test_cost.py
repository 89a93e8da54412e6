"""What the line costs on PostgreSQL, counted in pages: the same however many jobs have come and gone."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any

import psycopg
import pytest

import rota
from rota.core.models import NewJob
from rota.engines import open_engine
from rota.engines.base.statements import Statement, Steps
from support.wait import until

from .settling import STAMP, settle


@pytest.fixture
def old_snapshot(postgres_url: str) -> Iterator[None]:
    """Another session keeps a snapshot open, so no vacuum can remove the rows that are deleted from now on."""
    with psycopg.connect(postgres_url) as connection:
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        connection.execute("SELECT count(*) FROM pg_class")
        yield


@pytest.fixture
def engine(postgres_url: str) -> Iterator[Any]:
    """An engine with one connection, so that the server's figures belong to its operations."""
    engine = open_engine(postgres_url, {"pool_size": 1, "notify": False}, None)
    yield engine
    engine.close()


def pages_of(engine: Any, operation: Callable[[], None]) -> int:
    """Return how many pages of tables and indexes the operation touches on average, cached or not."""
    return growth(engine, operation, PAGES)


def growth(engine: Any, operation: Callable[[], None], figure: str) -> int:
    """Return by how much the operation raises a figure of the server on average."""

    def execute(text: str) -> Steps[Any]:
        return (yield Statement(text), ())

    def read() -> int:
        # PostgreSQL adds the figures of a session when its transaction ends, but not each time.
        engine.runner.run(execute("SELECT 1 FROM (SELECT pg_stat_force_next_flush()) AS flush"), reads=False)
        ((value,),) = engine.runner.run(execute(figure), reads=False)
        return int(value)

    operation()
    before = read()
    for _ in range(20):
        operation()
    return (read() - before) // 20


def settled_pages_of(engine: Any, claim: Callable[[], None]) -> int:
    """Do the same when claims skip the rows that are gone by now, which takes them some tenths of a second."""
    for _ in range(6):
        time.sleep(0.16)
        claim()
    return pages_of(engine, claim)


PAGES = """
SELECT sum(heap_blks_read + heap_blks_hit + coalesce(idx_blks_read + idx_blks_hit, 0))::bigint
FROM pg_statio_user_tables
"""


def test_first_claim_behind_many_expired_jobs_cleans_in_short_transactions(engine: Any, postgres_url: str) -> None:
    """Contract: C8."""
    queue = engine.queue("mail", {})
    queue.enqueue_many([NewJob("1", STAMP, expires=1)] * 2500)
    fresh = queue.enqueue(NewJob("1", STAMP))
    with psycopg.connect(postgres_url) as connection:

        def transactions() -> int:
            (number,) = connection.execute("SELECT txid_current()").fetchone() or (0,)
            connection.rollback()
            return int(number)

        before = transactions()
        assert [claim.id for claim in queue.claim("worker", 2, None, None)] == [fresh]
        # Three rounds, and the transaction that looks.
        assert transactions() - before >= 4


def test_sweep_forgets_keys_behind_many_that_jobs_still_have(engine: Any, postgres_url: str) -> None:
    queue = engine.queue("mail", {})
    for number in range(1, 1101):
        queue.enqueue(NewJob("1", STAMP, unique_key=f"a{number}"))
    done = queue.enqueue(NewJob("1", STAMP, priority=1, unique_key="b", unique_for=1))
    (claim,) = queue.claim("worker", 1, None, None)
    assert claim.id == done
    settle(queue, [claim], "ack")
    time.sleep(0.01)

    queue.sweep()

    with psycopg.connect(postgres_url) as connection:
        assert connection.execute("SELECT count(*) FROM rota.keys").fetchone() == (1100,)


@pytest.mark.usefixtures("old_snapshot")
@pytest.mark.parametrize(
    "options",
    [
        {"ordered": True},
        pytest.param({"max_running_per_group": 1}, marks=pytest.mark.long),
        pytest.param({}, marks=pytest.mark.long),
    ],
    ids=str,
)
def test_busy_group_under_an_old_snapshot_costs_about_the_same_after_many_jobs(
    engine: Any, options: dict[str, Any]
) -> None:
    queue = engine.queue("mail", options)

    def cycle() -> None:
        queue.enqueue(NewJob("1", STAMP, group="busy"))
        settle(queue, queue.claim("worker", 1, None, None), "ack")

    fresh = pages_of(engine, cycle)
    for _ in range(1000):
        cycle()

    until(lambda: settled_pages_of(engine, cycle) < 5 * fresh)


@pytest.mark.usefixtures("old_snapshot")
def test_single_claims_of_a_transport_do_not_read_the_entries_of_earlier_jobs(engine: Any) -> None:
    queue = engine.queue("events", {"transport": True})
    queue.enqueue_many([NewJob("1", STAMP, group=f"customer {number % 10}") for number in range(2000)])
    for _ in range(150):
        settle(queue, queue.claim("worker", 10, None, None), "ack")

    def cycle() -> None:
        settle(queue, queue.claim("worker", 1, None, None), "ack")

    # The other claims skip these entries when the fronts have moved on, some tenths of a second later.
    until(
        lambda: (
            growth(engine, cycle, "SELECT idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = 'line_order'")
            < 50
        )
    )


@pytest.mark.usefixtures("old_snapshot")
def test_claims_after_a_release_under_an_old_snapshot_cost_about_the_same_after_many_jobs(engine: Any) -> None:
    queue = engine.queue("mail", {})
    queue.enqueue_many([NewJob("1", STAMP)] * 2)

    def claim_and_release() -> None:
        claims = [*queue.claim("worker", 1, None, None), *queue.claim("worker", 1, None, None)]
        assert len(claims) == 2
        settle(queue, claims, "release")

    fresh = pages_of(engine, claim_and_release)
    oldest = queue.claim("worker", 1, None, None)
    for _ in range(10):
        queue.enqueue_many([NewJob("1", STAMP)] * 1000)
        while claims := queue.claim("worker", 500, None, None):
            settle(queue, claims, "ack")
    # Each release leaves a row behind, so look only once when claims skip those of the acks.
    until(lambda: settled_pages_of(engine, lambda: queue.claim("worker", 1, None, None)) < fresh)
    queue.enqueue(NewJob("1", STAMP))
    settle(queue, oldest, "release")

    assert pages_of(engine, claim_and_release) < 5 * fresh


@pytest.mark.parametrize("outcome", ["ack", "release"])
def test_settlements_cost_about_the_same_in_a_queue_that_has_grown(engine: Any, outcome: str) -> None:
    queue = engine.queue("mail", {})

    def claim_and_settle() -> None:
        queue.enqueue_many([NewJob("1", STAMP, priority=1)] * 2)
        settle(queue, queue.claim("worker", 2, None, None), outcome)

    fresh = pages_of(engine, claim_and_settle)
    queue.enqueue_many([NewJob("1", STAMP)] * 5000)

    assert pages_of(engine, claim_and_settle) < 2 * fresh


def test_inspecting_groups_does_not_read_all_their_jobs(engine: Any) -> None:
    """Contract: Q14."""
    queue = engine.queue("mail", {})

    def inspect() -> None:
        assert len(queue.groups(10, None)) == 2
        assert queue.explain_input(None, "ada").job is not None

    queue.enqueue_many([NewJob("1", STAMP, group=group) for group in ("ada", "bob")] * 10_000)
    many = pages_of(engine, inspect)
    queue.enqueue_many([NewJob("1", STAMP, group=group) for group in ("ada", "bob")] * 20_000)

    assert pages_of(engine, inspect) < 1.5 * many


# -- Limits ------------------------------------------------------------------------------------------------------------


def pages_read(connection: psycopg.Connection[Any], queue: str, n: int = 1) -> int:
    """Claim jobs and return how many pages the claim has looked at."""
    ((plan,),) = connection.execute(
        "EXPLAIN (ANALYZE, BUFFERS, FORMAT json) SELECT * FROM rota.claim(NULL, %s, 'worker', %s, NULL, NULL)",
        (queue, n),
    ).fetchall()
    return int(plan[0]["Plan"]["Shared Hit Blocks"]) + int(plan[0]["Plan"]["Shared Read Blocks"])


@pytest.mark.parametrize("number", [2_000, pytest.param(30_000, marks=pytest.mark.long)])
def test_rates_of_groups_cost_little_however_many_groups_there_are(postgres_url: str, number: int) -> None:
    """R3"""
    costs = []
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url, autocommit=True) as connection:
        for name, rate in (("free", None), ("rated", "1/s")):
            queue = store.queue(name, rate_per_group=rate)
            queue.enqueue_many([rota.JobSpec(1, group=f"group {group}") for group in range(number)])
            # Claims pass over what enqueueing has left behind until the fronts move on, a few times a second.
            end = time.monotonic() + 0.5
            while time.monotonic() < end:
                queue.claim_one()
            costs.append(sorted(pages_read(connection, name) for _ in range(20))[10])

    assert costs[1] <= 2 * costs[0]


def test_a_queue_without_limits_pays_nothing_for_them(postgres_url: str) -> None:
    """R5"""
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url, autocommit=True) as connection:

        def looks() -> int:
            """Return how often this connection has looked into the tables of limits."""
            row = connection.execute(
                "SELECT sum(coalesce(seq_scan, 0) + coalesce(idx_scan, 0)) FROM pg_stat_xact_user_tables"
                " WHERE schemaname = 'rota' AND relname IN ('limits', 'group_starts')"
            ).fetchone()
            return int(row[0]) if row else 0

        store.queue("free").enqueue_many([1, 2, 3])
        store.queue("limited", max_running=9, rate_per_group="1/s").enqueue_many([1, 2, 3])
        with connection.transaction():
            pages_read(connection, "free", 3)
            assert looks() == 0
            pages_read(connection, "limited", 3)
            assert looks() > 0


def test_a_sweep_writes_no_keys_of_waiting_jobs(postgres_url: str) -> None:
    """Each worker sweeps every minute, and there may be a million jobs with keys."""
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url, autocommit=True) as connection:

        def rows() -> list[Any]:
            return connection.execute("SELECT key, xmin::text, xmax::text FROM rota.keys ORDER BY key").fetchall()

        mails = store.queue("mails")
        mails.enqueue_many([rota.JobSpec(number, unique_key=f"order-{number}") for number in range(3)])
        waiting = rows()[1:]
        mails.claim_batch("worker", 1)[0].ack()

        mails.sweep_expired()

        assert rows() == waiting
