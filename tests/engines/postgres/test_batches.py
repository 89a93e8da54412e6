"""Batches whose members finish in transactions that cannot see each other, and the deletion of old batches."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

import rota
from rota.model import rules
from rota.testing import ManualClock
from support.wait import until


@pytest.fixture
def store(postgres_url: str) -> Iterator[rota.Store]:
    with rota.open(postgres_url) as store:
        yield store


def callbacks(store: rota.Store) -> int:
    """Run batch maintenance and count the enqueued callbacks."""
    store.session.engine.batches.maintain()
    return store.queue("then").stats().pending


def test_ack_from_an_old_snapshot_completes_the_batch(store: rota.Store, postgres_url: str) -> None:
    """Contract: B2."""
    queue = store.queue("parts")
    queue.start_batch(range(2), rota.JobSpec("then", queue="then"))
    first, last = queue.claim_batch("worker", 2)
    with psycopg.connect(postgres_url) as connection:
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        connection.execute("SELECT 1 FROM rota.jobs")
        assert first.ack()
        assert last.ack(tx=connection)

    assert callbacks(store) == 1


def test_batches_work_when_serializable_is_the_default(
    store: rota.Store, postgres_url: str, alter_database: Callable[[str, str], None]
) -> None:
    """Contract: B2."""
    alter_database(postgres_url, "SET default_transaction_isolation = 'serializable'")
    with rota.open(postgres_url) as strict:
        queue = strict.queue("parts")
        queue.start_batch(range(3), rota.JobSpec("then", queue="then"))
        last, *others = reversed(queue.claim_batch("worker", 3))
        assert last.ack()
        assert callbacks(strict) == 0
        assert all(job.ack() for job in others)

        assert callbacks(strict) == 1


def test_rolled_back_callback_is_enqueued_by_the_next_ack(store: rota.Store) -> None:
    """Contract: B2."""
    queue = store.queue("parts")
    queue.start_batch(["x"], rota.JobSpec("then", queue="then"))
    job = queue.claim_one()
    assert job is not None
    with store.transaction() as tx:
        assert job.ack(tx=tx)
        tx.rollback()
    assert callbacks(store) == 0

    assert job.ack()

    assert callbacks(store) == 1


@pytest.mark.parametrize("commits_last", ["ack", "cancel"])
def test_cancel_racing_with_the_last_ack_never_runs_the_callback(
    store: rota.Store, postgres_url: str, commits_last: str
) -> None:
    """Contract: B1."""
    queue = store.queue("parts")
    queue.start_batch(range(2), rota.JobSpec("then", queue="then"))
    cancelled, acked = queue.claim_batch("worker", 2)
    with psycopg.connect(postgres_url) as connection:
        if commits_last == "ack":
            assert acked.ack(tx=connection)
            assert queue.cancel(cancelled.id)
        else:
            connection.execute("SELECT rota.cancel(NULL, 'parts', %s)", ([cancelled.id],))
            assert acked.ack()
        assert callbacks(store) == 0

    assert callbacks(store) == 0


def test_batch_that_is_cancelled_during_its_check_has_no_callback(store: rota.Store, postgres_url: str) -> None:
    """The check reads the batch, and locks it in a later statement. Contract: B2."""
    queue = store.queue("parts")
    batch = queue.start_batch(["x"], rota.JobSpec("then", queue="then"))
    (job,) = queue.claim_batch("worker", 1)
    with ThreadPoolExecutor() as threads, psycopg.connect(postgres_url) as connection:
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        assert job.ack(tx=connection)  # This leaves the check to maintenance.
        connection.commit()

        connection.execute("LOCK rota.batches IN EXCLUSIVE MODE")  # It admits reads, but no row locks.
        count = threads.submit(callbacks, store)
        waiters = "SELECT FROM pg_locks WHERE relation = 'rota.batches'::regclass AND NOT granted"
        until(lambda: connection.execute(waiters).rowcount)
        connection.execute("SELECT rota.cancel_batch(NULL, %s)", [batch.id])
        connection.commit()

        assert count.result() == 0


@pytest.mark.long
def test_one_sweep_deletes_more_than_a_chunk_of_batches(postgres_url: str) -> None:
    """Contract: B3, Q12."""
    with rota.open(postgres_url, clock=(clock := ManualClock())) as store:
        queue = store.queue("parts")
        for _ in range(rules.CHUNK_SIZE + 1):
            queue.start_batch([], rota.JobSpec("then"))
        queue.ack_batch(queue.claim_batch("worker", rules.CHUNK_SIZE + 1), "worker")
        clock.advance(7 * 86_400)

        queue.sweep_expired()

        assert store.batches() == []
