"""Batches whose jobs end in transactions that do not see each other."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import psycopg
import pytest

import rota


@pytest.fixture
def store(postgres_url: str) -> Iterator[rota.Store]:
    with rota.open(postgres_url) as store:
        yield store


def callbacks(store: rota.Store) -> int:
    """Return how many callbacks there are after a look of a worker."""
    store.session.engine.batches.maintain()
    return store.queue("then").stats().pending


def test_an_old_snapshot_does_not_decide(store: rota.Store, postgres_url: str) -> None:
    """The transaction has begun before the other job ended. Contract: B2."""
    queue = store.queue("parts")
    queue.enqueue_batch(range(2), rota.JobSpec("then", queue="then"))
    first, last = queue.claim_batch("worker", 2)
    with psycopg.connect(postgres_url) as connection:
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        connection.execute("SELECT 1 FROM rota.jobs")
        assert first.ack()
        assert last.ack(tx=connection)

    assert callbacks(store) == 1


def test_batches_work_where_stricter_isolation_is_the_default(
    store: rota.Store, postgres_url: str, alter_database: Callable[[str, str], None]
) -> None:
    """Contract: B2."""
    alter_database(postgres_url, "SET default_transaction_isolation = 'serializable'")
    with rota.open(postgres_url) as strict:
        queue = strict.queue("parts")
        queue.enqueue_batch(range(3), rota.JobSpec("then", queue="then"))
        last, *others = reversed(queue.claim_batch("worker", 3))
        assert last.ack()
        assert callbacks(strict) == 0
        assert all(job.ack() for job in others)

        assert callbacks(strict) == 1


def test_two_purges_at_the_same_time_end_a_batch(store: rota.Store, postgres_url: str) -> None:
    """Neither sees that the other has deleted the last dead job. Contract: B1."""
    queue = store.queue("parts")
    queue.enqueue_batch(
        [rota.JobSpec(group, group=group) for group in "ab"], rota.JobSpec("then", queue="then"), when="done"
    )
    first, last = queue.claim_batch("worker", 2)
    assert first.fail()
    assert last.fail()
    purge = "SELECT rota.forget(NULL, 'parts', %s)"
    with psycopg.connect(postgres_url) as one, psycopg.connect(postgres_url) as other:
        one.execute(purge, ([first.id],))
        other.execute(purge, ([last.id],))
        assert callbacks(store) == 0

    assert callbacks(store) == 1


def test_a_callback_that_is_rolled_back_comes_later(store: rota.Store) -> None:
    """Contract: B2."""
    queue = store.queue("parts")
    queue.enqueue_batch(["x"], rota.JobSpec("then", queue="then"))
    job = queue.claim_one()
    assert job is not None
    with store.transaction() as tx:
        assert job.ack(tx=tx)
        tx.rollback()
    assert callbacks(store) == 0

    assert job.ack()

    assert callbacks(store) == 1
