"""What only transactions on PostgreSQL do (X1, X2)."""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any

import psycopg
import pytest

import rota
from rota.errors import EngineBusy, TransactionAborted, TransactionError
from support.wait import PATIENCE


@pytest.fixture
def store(postgres_url: str) -> Iterator[Any]:
    with rota.open(postgres_url, pool_size=1, busy_timeout=5) as store:
        yield store


@pytest.fixture
def queue(store: Any) -> Any:
    return store.queue("mail")


def payloads(queue: Any) -> list[Any]:
    return [job.payload for job in queue.jobs()]


def test_statements_of_the_program_commit_with_the_jobs(store: Any, queue: Any) -> None:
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


def test_settled_job_belongs_to_its_transaction(store: Any, queue: Any) -> None:
    """Claims pass it over, heartbeats neither renew nor lose it, and a cancellation gives up soon. Contract: X2."""
    queue.enqueue("job")
    job = queue.claim_one("worker")
    # Another thread, because this one has the transaction.
    with ThreadPoolExecutor(1) as other, store.transaction() as tx:
        assert job.ack(tx=tx)
        assert other.submit(queue.claim_one).result() is None
        assert other.submit(queue.heartbeat_batch, [job]).result() == []
        with pytest.raises(EngineBusy, match="another transaction has locked"):
            other.submit(queue.cancel, job.id).result()
        tx.rollback()
    assert queue.cancel(job.id)


def test_batch_changes_nothing_if_one_of_its_jobs_belongs_to_a_transaction(store: Any, queue: Any) -> None:
    """A kept job takes longer to end than the others, but not in a transaction of its own."""
    queue.enqueue_many(["gone", rota.JobSpec("kept", keep_done=60)])
    jobs = queue.claim_batch("worker", 2)
    claims = [job._claim for job in jobs]
    with ThreadPoolExecutor(1) as other, store.transaction() as tx:
        jobs[1].ack(tx=tx)
        with pytest.raises(EngineBusy):
            other.submit(queue._engine.ack_many, claims).result()
        assert other.submit(queue.stats).result().processing == 2
    assert queue._engine.ack_many(claims) == [True, False]


def test_purge_deletes_in_rounds(store: Any, queue: Any) -> None:
    """Those before a job that a transaction has locked are gone. Contract: C8, Q14."""
    queue.enqueue_many(range(2500))
    last = queue.claim_batch("worker", 2500)[-1]
    with ThreadPoolExecutor(1) as other, store.transaction() as tx:
        assert last.ack(tx=tx)
        with pytest.raises(EngineBusy):
            other.submit(queue.purge, "processing").result(PATIENCE)
        tx.rollback()

    assert queue.stats().processing == 500
    assert queue.purge() == 500


def test_suspension_gives_up_soon_if_a_transaction_is_pausing_the_group(postgres_url: str) -> None:
    """Contract: L6, X2."""
    with rota.open(postgres_url) as store, rota.open(postgres_url) as other, ThreadPoolExecutor(1) as thread:
        queue = store.queue("mail", on_dead="pause")
        queue.enqueue("job", group="ada")
        job = queue.claim_one("worker")
        with store.transaction() as tx:
            job.fail("no such address", tx=tx)
            with pytest.raises(EngineBusy):
                thread.submit(other.queue("mail").pause, "ada").result(PATIENCE)


@pytest.mark.parametrize(
    ("statement", "error"),
    [("COMMIT", TransactionError), ("ROLLBACK", TransactionError), ("SELECT 1 / 0", TransactionAborted)],
)
def test_statement_of_the_program_that_ends_the_transaction(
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


def test_failed_statement_that_the_program_ignores_does_not_commit(store: Any, queue: Any) -> None:
    """PostgreSQL answers to COMMIT with a rollback in this case, and with no error."""

    def enqueue_before_it() -> None:
        with store.transaction() as tx:
            queue.enqueue("job", tx=tx)
            with pytest.raises(psycopg.Error):
                tx.connection.execute("SELECT 1 / 0")

    with pytest.raises(TransactionAborted, match="run it again"):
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


def test_deferred_constraint_of_the_program(store: Any, queue: Any) -> None:
    """COMMIT fails. Nothing is stored, and the error says so."""
    with store.transaction() as tx:
        tx.connection.execute("CREATE TABLE rota.unique_numbers (number int UNIQUE DEFERRABLE INITIALLY DEFERRED)")

    def violate() -> None:
        with store.transaction() as tx:
            tx.connection.execute("INSERT INTO rota.unique_numbers VALUES (1), (1)")
            queue.enqueue("job", tx=tx)

    with pytest.raises(TransactionAborted, match="unique"):
        violate()
    assert payloads(queue) == []


def test_row_factory_of_the_program_ends_with_its_transaction(store: Any) -> None:
    with store.transaction() as tx:
        tx.connection.row_factory = psycopg.rows.dict_row
    with store.transaction() as tx:
        assert tx.connection.execute("SELECT 1").fetchone() == (1,)


def test_signal_handler_that_uses_the_transaction_of_the_interrupted_operation(
    store: Any, queue: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Contract: C11."""
    errors: list[type[BaseException]] = []

    def handle(number: int, frame: FrameType | None) -> None:
        try:
            queue.enqueue("from the handler", tx=tx)
        except EngineBusy as error:
            errors.append(type(error))

    def raise_signal(then: Callable[[], Any]) -> Any:
        signal.raise_signal(signal.SIGUSR1)
        return then()

    before = signal.signal(signal.SIGUSR1, handle)
    try:
        with store.transaction() as tx:
            finish = tx._engine._session.__class__.finish_statement
            with monkeypatch.context() as patch:
                patch.setattr(
                    tx._engine._session.__class__,
                    "finish_statement",
                    lambda session: raise_signal(lambda: finish(session)),
                )
                queue.enqueue("job", tx=tx)
    finally:
        signal.signal(signal.SIGUSR1, before)

    assert errors == [EngineBusy]
    assert payloads(queue) == ["job"]


def test_lost_connection_does_not_hide_an_exception(store: Any, queue: Any, postgres_server: Any) -> None:
    def interrupted() -> None:
        with store.transaction() as tx:
            queue.enqueue("job", tx=tx)
            postgres_server.terminate_sessions(tx.connection.info.dbname)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        interrupted()

    assert payloads(queue) == []
