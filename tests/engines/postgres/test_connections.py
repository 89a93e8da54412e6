"""Server errors, restarts, connection limits and poolers. Contract: E."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import psycopg
import pytest

import rota
from support.pooler import pooler
from support.postgres import Server, is_blocking
from support.proxy import proxy
from support.wait import until


def database(url: str) -> str:
    return url.rsplit("/", 1)[1]


def payloads(store: Any) -> list[Any]:
    return [job.payload for job in store.queue("mail").jobs()]


def drain(queue: Any) -> list[Any]:
    claimed = []
    while jobs := queue.claim_batch("worker", 7):
        assert queue.ack_batch(jobs, "worker") == len(jobs)
        claimed += [job.payload for job in jobs]
    return claimed


def test_terminated_sessions_are_replaced(postgres_url: str, postgres_server: Server) -> None:
    with rota.open(postgres_url) as store:
        for number in range(3):
            assert postgres_server.terminate_sessions(database(postgres_url))
            store.queue("mail").enqueue(number)
            with store.transaction() as tx:
                tx.enqueue("mail", number)

        assert payloads(store) == [0, 0, 1, 1, 2, 2]


@pytest.mark.long
def test_store_survives_a_server_crash() -> None:
    with closing(Server(durable=True)) as server, rota.open(server.dsn(), create=True) as store:
        store.queue("mail").enqueue("before")
        server.crash()
        with pytest.raises(rota.EngineUnavailable, match="nothing was changed"):
            store.queue("mail").enqueue("during")
        server.start()
        store.queue("mail").enqueue("after")

        assert payloads(store) == ["before", "after"]


def test_lost_commit_reply_has_an_unknown_outcome(postgres_url: str) -> None:
    with proxy(postgres_url) as network, rota.open(network.url) as store:
        network.cut_reply_to = lambda data: b"COMMIT\0" in data
        with pytest.raises(rota.OutcomeUnknown), store.transaction() as tx:
            tx.enqueue("mail", "job")

        assert tx.committed is None
        assert payloads(store) == ["job"]


def test_session_terminated_before_the_commit_aborts(postgres_url: str, postgres_server: Server) -> None:
    with rota.open(postgres_url) as store:
        tx = store.transaction().__enter__()
        tx.enqueue("mail", "job")
        postgres_server.terminate_sessions(database(postgres_url))
        with pytest.raises(rota.TransactionAborted, match="run it again"):
            tx.__exit__(None, None, None)

        assert payloads(store) == []


def test_writes_resume_after_a_read_only_period(postgres_url: str, alter_database: Callable[[str, str], None]) -> None:
    alter_database(postgres_url, "SET default_transaction_read_only = on")
    with rota.open(postgres_url) as store:
        with pytest.raises(rota.EngineUnavailable, match=r"25006.*nothing was changed"):
            store.queue("mail").enqueue("refused")
        with pytest.raises(rota.EngineUnavailable, match="25006"), store.transaction() as tx:
            tx.enqueue("mail", "refused")
        with pytest.raises(rota.EngineUnavailable, match="peek needs a writable session"):
            store.queue("mail").peek(1)

        alter_database(postgres_url, "RESET default_transaction_read_only")
        store.queue("mail").enqueue(1)
        with store.transaction() as tx:
            tx.enqueue("mail", 2)
        assert payloads(store) == [1, 2]


def test_server_errors_are_translated(postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rota.engines.postgres.executor.MAX_ATTEMPTS", 3)
    with psycopg.connect(postgres_url) as connection:
        connection.execute(
            "CREATE FUNCTION rota.fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN"
            " RAISE EXCEPTION 'injected' USING ERRCODE = NEW.queue; END $$;"
            " CREATE TRIGGER fail BEFORE INSERT ON rota.jobs FOR EACH ROW EXECUTE FUNCTION rota.fail()"
        )
    expected = {
        **dict.fromkeys(["55P03", "57014", "40001", "40P01"], rota.EngineBusy),
        **dict.fromkeys(["53300", "42501", "XX000"], rota.EngineUnavailable),
        "53100": rota.EngineFull,
        "42P01": rota.SchemaMismatch,
    }
    with rota.open(postgres_url) as store:
        for code, error in expected.items():
            with pytest.raises(error, match=code):
                store.queue(code).enqueue("job")


@pytest.mark.parametrize("isolation", ["repeatable read", "serializable"])
def test_stricter_default_isolation(
    postgres_url: str, isolation: str, alter_database: Callable[[str, str], None]
) -> None:
    alter_database(postgres_url, f"SET default_transaction_isolation = '{isolation}'")
    with rota.open(postgres_url) as store, ThreadPoolExecutor(4) as threads:
        queue = store.queue("mail")
        queue.enqueue_many(range(200))
        claimed = [payload for batch in threads.map(drain, [queue] * 4) for payload in batch]

        assert sorted(claimed + drain(queue)) == list(range(200))


def test_transactions_have_their_own_pool(postgres_url: str) -> None:
    with rota.open(postgres_url, pool_size=1, busy_timeout=0.1) as store, ThreadPoolExecutor(1) as thread:
        with store.transaction():
            assert thread.submit(store.queues).result() == []
            with pytest.raises(rota.EngineBusy, match="pool_size"):
                thread.submit(store.transaction().__enter__).result()
        with store.transaction():
            pass


def test_larger_pool_admits_a_second_transaction(postgres_url: str) -> None:
    def enqueue() -> None:
        with store.transaction() as tx:
            tx.enqueue("mail", "job")

    with rota.open(postgres_url, pool_size=2) as store, ThreadPoolExecutor(1) as thread:
        with store.transaction():
            thread.submit(enqueue).result()
        assert store.queue("mail").stats().pending == 1


def test_threads_share_connections_at_the_servers_limit(postgres_url: str) -> None:
    url = postgres_url.replace("postgres@", "limited@")
    with psycopg.connect(postgres_url, autocommit=True) as admin:
        admin.execute("CREATE ROLE limited LOGIN CONNECTION LIMIT 1 IN ROLE pg_read_all_data, pg_write_all_data")
        try:
            with rota.open(url) as store, ThreadPoolExecutor(8) as threads:
                assert len(set(threads.map(store.queue("mail").enqueue, range(100)))) == 100
                with pytest.raises(rota.EngineUnavailable, match="too many connections"):
                    rota.open(url)
        finally:
            admin.execute("DROP ROLE limited")


@pytest.mark.long
@pytest.mark.parametrize(("table", "error"), [("jobs", rota.OutcomeUnknown), ("meta", rota.EngineUnavailable)])
def test_timed_out_statement_stops_waiting_on_the_server(
    postgres_url: str, postgres_server: Server, table: str, error: type[Exception]
) -> None:
    """A new connection waits for `meta` before it sends the caller's statement."""
    with rota.open(postgres_url, socket_timeout=2) as store:
        # Force a new connection: one that was used while opening the store may not need `meta` again.
        assert postgres_server.terminate_sessions(database(postgres_url))
        with psycopg.connect(postgres_url) as blocker:
            blocker.execute(f"LOCK TABLE rota.{table}")
            with pytest.raises(error, match="socket_timeout"):
                store.queue("mail").enqueue("job")

            until(lambda: not is_blocking(blocker))


@pytest.mark.long
def test_migrations_and_application_statements_may_be_slow(postgres_url: str) -> None:
    with ThreadPoolExecutor() as threads, psycopg.connect(postgres_url) as blocker:
        blocker.execute("LOCK TABLE rota.meta")
        opening = threads.submit(rota.open, postgres_url, migrate=True, socket_timeout=2)
        until(lambda: is_blocking(blocker))
        time.sleep(3)
    with opening.result() as store, store.transaction() as tx:
        tx.connection.execute("SELECT pg_sleep(3)")


def test_claim_cancelled_while_it_waits_for_a_lock(postgres_url: str) -> None:
    """Contract: C11."""

    async def main() -> None:
        async with rota.aopen(postgres_url) as store:
            queue = store.queue("mail")
            await queue.enqueue("job")
            with psycopg.connect(postgres_url) as blocker:
                blocker.execute("LOCK TABLE rota.jobs")
                task = asyncio.create_task(queue.claim_one("worker"))
                await asyncio.to_thread(until, lambda: is_blocking(blocker))
                task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            job = await queue.claim_one("worker")
            assert (job.attempts, job.releases) == (1, 1)

    asyncio.run(main())


def test_task_cancelled_while_waiting_to_begin_keeps_no_connection(postgres_url: str) -> None:
    async def main() -> None:
        async with rota.aopen(postgres_url, pool_size=1) as store:
            first = await store.session.engine.begin_async()
            with pytest.raises(TimeoutError) as caught:  # Its traceback must not keep the transaction alive.
                await asyncio.wait_for(store.transaction().__aenter__(), 0.1)
            await first.call_async(first.rollback)
            async with store.transaction():
                assert caught.value

    asyncio.run(main())


def test_tasks_share_the_connection_of_an_async_transaction(postgres_url: str) -> None:
    async def main() -> None:
        async with rota.aopen(postgres_url) as store:
            async with store.transaction() as tx:
                assert isinstance(tx.connection, psycopg.AsyncConnection)
                assert tx.connection.autocommit
                for number in range(5):
                    await asyncio.gather(tx.connection.execute("SELECT pg_sleep(0.01)"), tx.enqueue("mail", number))
            assert (await store.queue("mail").stats()).pending == 5

    asyncio.run(main())


def test_jobs_flow_through_a_transaction_pooler(postgres_url: str) -> None:
    def produce(group: int) -> None:
        for number in range(20):
            queue.enqueue(group * 21 + number, group=str(group))
        with store.transaction() as tx:
            queue.enqueue(group * 21 + 20, tx=tx)

    with pooler(postgres_url) as pooled, rota.open(pooled.url) as store, ThreadPoolExecutor(2) as threads:
        queue = store.queue("mail")
        list(threads.map(produce, range(2)))
        first, second = threads.map(drain, [queue] * 2)

        assert sorted(first + second + drain(queue)) == list(range(42))
        assert store.diagnostics()["pooler"]


def test_a_password_that_a_pooler_rejects_is_fatal() -> None:
    def refuse(listener: socket.socket) -> None:
        client, _ = listener.accept()
        with client:
            client.recv(1024)
            fields = b"SFATAL\0C08P01\0MSASL authentication failed\0\0"
            client.sendall(b"E" + (len(fields) + 4).to_bytes(4) + fields)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=refuse, args=(listener,), daemon=True).start()
        url = f"postgresql://shop:wrong@127.0.0.1:{listener.getsockname()[1]}/shop?sslmode=disable&gssencmode=disable"
        with pytest.raises(rota.EngineUnavailable, match="SASL") as refusal:
            rota.open(url)

    assert refusal.value.permanent
