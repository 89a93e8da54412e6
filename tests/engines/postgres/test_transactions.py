"""Transaction behaviour that is specific to PostgreSQL."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

import rota
from rota.errors import EngineBusy, OutcomeUnknown, TransactionAborted, TransactionError
from rota.testing import ManualClock
from support.wait import WAIT_TIMEOUT


@pytest.fixture
def store(postgres_url: str) -> Iterator[Any]:
    with rota.open(postgres_url, pool_size=1, busy_timeout=5) as store:
        yield store


@pytest.fixture
def queue(store: Any) -> Any:
    return store.queue("mail")


def payloads(queue: Any) -> list[Any]:
    return [job.payload for job in queue.jobs()]


def test_application_statements_commit_with_the_jobs(store: Any, queue: Any) -> None:
    with store.transaction() as tx:
        tx.connection.execute("CREATE TABLE rota.effects (number int)")
        queue.enqueue("job", tx=tx)
    with store.transaction() as tx:
        assert tx.connection.execute("SELECT count(*) FROM rota.effects").fetchone() == (0,)
        assert payloads(queue) == ["job"]


def test_async_transaction_has_an_async_connection(postgres_url: str) -> None:
    async def main() -> None:
        async with rota.aopen(postgres_url) as store, store.transaction() as tx:
            assert isinstance(tx.connection, psycopg.AsyncConnection)
            cursor = await tx.connection.execute("SELECT 1")
            assert await cursor.fetchone() == (1,)

    asyncio.run(main())


def test_settled_job_is_locked_until_the_commit(store: Any, queue: Any) -> None:
    """Claims skip it, heartbeats keep it, and a cancellation times out. Contract: X2."""
    queue.enqueue("job")
    job = queue.claim_one("worker")
    # Another thread, because this one has the transaction.
    with ThreadPoolExecutor(1) as other, store.transaction() as tx:
        assert job.ack(tx=tx)
        assert other.submit(queue.claim_one).result() is None
        assert other.submit(queue.heartbeat_batch, [job]).result() == []
        with pytest.raises(EngineBusy):
            other.submit(queue.cancel, job.id).result()
        tx.rollback()
    assert queue.cancel(job.id)


def test_ack_batch_changes_nothing_if_a_job_is_locked(store: Any, queue: Any) -> None:
    """This holds although retained jobs need a second statement."""
    queue.enqueue_many(["gone", rota.JobSpec("kept", keep_done=60)])
    jobs = queue.claim_batch("worker", 2)
    with ThreadPoolExecutor(1) as other, store.transaction() as tx:
        jobs[1].ack(tx=tx)
        with pytest.raises(EngineBusy):
            other.submit(queue.ack_batch, jobs, "worker").result()
        assert other.submit(queue.stats).result().processing == 2
    assert queue.ack_batch(jobs, "worker") == 1


def test_interrupted_purge_reports_that_it_was_partly_applied(store: Any, queue: Any) -> None:
    """Contract: C8, Q14."""
    queue.enqueue_many(range(2500))
    last = queue.claim_batch("worker", 2500)[-1]
    with ThreadPoolExecutor(1) as other, store.transaction() as tx:
        assert last.ack(tx=tx)
        with pytest.raises(OutcomeUnknown, match="purge was only partly applied"):
            other.submit(queue.purge, "processing").result(WAIT_TIMEOUT)
        tx.rollback()

    assert queue.stats().processing == 500
    assert queue.purge() == 500


def test_pause_times_out_while_a_transaction_is_pausing_the_group(postgres_url: str) -> None:
    """Contract: L6, X2."""
    with rota.open(postgres_url) as store, rota.open(postgres_url) as other, ThreadPoolExecutor(1) as thread:
        queue = store.queue("mail", on_dead="pause")
        queue.enqueue("job", group="ada")
        job = queue.claim_one("worker")
        with store.transaction() as tx:
            job.fail("no such address", tx=tx)
            with pytest.raises(EngineBusy):
                thread.submit(other.queue("mail").pause, "ada").result(WAIT_TIMEOUT)


@pytest.mark.parametrize(
    ("statement", "error"),
    [("COMMIT", TransactionError), ("ROLLBACK", TransactionError), ("SELECT 1 / 0", TransactionAborted)],
)
def test_enqueue_fails_after_the_application_ends_the_transaction(
    store: Any, queue: Any, statement: str, error: type[Exception]
) -> None:
    def enqueue_after_it() -> None:
        with store.transaction() as tx:
            try:
                tx.connection.execute(statement)
            except psycopg.Error:
                pass
            queue.enqueue("job", tx=tx)

    with pytest.raises(error):
        enqueue_after_it()
    assert payloads(queue) == []


def test_commit_fails_after_an_ignored_error(store: Any, queue: Any) -> None:
    """PostgreSQL itself answers this COMMIT with a silent rollback."""

    def enqueue_before_it() -> None:
        with store.transaction() as tx:
            queue.enqueue("job", tx=tx)
            with pytest.raises(psycopg.Error):
                tx.connection.execute("SELECT 1 / 0")

    with pytest.raises(TransactionAborted):
        enqueue_before_it()
    assert payloads(queue) == []


def test_savepoint_undoes_a_failed_statement(store: Any, queue: Any) -> None:
    with store.transaction() as tx:
        queue.enqueue("before", tx=tx)
        with contextlib.suppress(psycopg.Error), tx.savepoint():
            queue.enqueue("undone", tx=tx)
            tx.connection.execute("SELECT 1 / 0")
        queue.enqueue("after", tx=tx)

    assert payloads(queue) == ["before", "after"]


def test_deferred_constraint_aborts_the_commit(store: Any, queue: Any) -> None:
    """Contract: X1."""
    with store.transaction() as tx:
        tx.connection.execute("CREATE TABLE rota.unique_numbers (number int UNIQUE DEFERRABLE INITIALLY DEFERRED)")

    def violate() -> None:
        with store.transaction() as tx:
            tx.connection.execute("INSERT INTO rota.unique_numbers VALUES (1), (1)")
            queue.enqueue("job", tx=tx)

    with pytest.raises(TransactionAborted, match="unique"):
        violate()
    assert payloads(queue) == []


def test_row_factory_is_reset_after_the_transaction(store: Any) -> None:
    with store.transaction() as tx:
        tx.connection.row_factory = psycopg.rows.dict_row
    with store.transaction() as tx:
        assert tx.connection.execute("SELECT 1").fetchone() == (1,)


def test_lost_connection_does_not_hide_an_exception(store: Any, queue: Any, postgres_server: Any) -> None:
    def interrupted() -> None:
        with store.transaction() as tx:
            queue.enqueue("job", tx=tx)
            postgres_server.terminate_sessions(tx.connection.info.dbname)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        interrupted()

    assert payloads(queue) == []


@pytest.mark.parametrize(
    ("session", "options", "expected"),
    [
        ("0", {}, "1min"),
        ("2h", {}, "1min"),
        ("45s", {}, "45s"),
        ("0", {"idle_transaction_timeout": 90}, "90s"),
        ("2h", {"idle_transaction_timeout": 0}, "2h"),
    ],
)
@pytest.mark.parametrize("call", ["ack", "heartbeat"])
def test_idle_time_is_limited_once_a_job_is_locked(
    postgres_url: str, session: str, options: Any, expected: str, call: str
) -> None:
    """Contract: X2, X4."""
    with rota.open(postgres_url, **options) as store, psycopg.connect(postgres_url, autocommit=True) as connection:

        def setting() -> Any:
            return connection.execute("SHOW idle_in_transaction_session_timeout").fetchall()[0][0]

        connection.execute("SELECT set_config('idle_in_transaction_session_timeout', %s, false)", [session])
        store.queue().enqueue("job")
        job = store.queue().claim_one()
        with connection.transaction():
            store.queue().enqueue("next", tx=connection)
            assert setting() == session
            getattr(job, call)(tx=connection)
            assert setting() == expected
        assert setting() == session


def test_job_of_a_frozen_transaction_is_redelivered(postgres_url: str) -> None:
    """Contract: X2."""
    clock = ManualClock()
    with (
        rota.open(postgres_url, clock=clock, idle_transaction_timeout=0.2) as store,
        contextlib.closing(psycopg.connect(postgres_url)) as frozen,
    ):
        queue: Any = store.queue("ledger", ordered=True)
        first = queue.enqueue("first", group="account")
        queue.claim_one(visibility=3).ack(tx=frozen)
        clock.advance(4)

        assert queue.claim_one(wait=WAIT_TIMEOUT).id == first
