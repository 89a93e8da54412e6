"""Connections that break, servers that restart, and what callers get (E)."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

import rota
from rota.errors import (
    EngineBusy,
    EngineFull,
    EngineUnavailable,
    OutcomeUnknown,
    RotaError,
    SchemaMismatch,
    TransactionAborted,
)
from support.blocking import Stores
from support.pooler import pooler
from support.postgres import Server
from support.proxy import proxy
from support.wait import until


@pytest.fixture(params=["sync", "async"])
def open_store(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    stores = Stores(request.param)
    yield stores.open
    stores.close()


def database(url: str) -> str:
    return url.rsplit("/", 1)[1]


def payloads(queue: Any) -> list[Any]:
    return [job.payload for job in queue.jobs()]


def test_ended_sessions_are_replaced(
    open_store: Callable[..., Any], postgres_url: str, postgres_server: Server
) -> None:
    queue = open_store(postgres_url).queue("mail")
    for number in range(10):
        queue.enqueue(number)
        assert postgres_server.terminate_sessions(database(postgres_url))

    assert payloads(queue) == list(range(10))


def test_restarted_server(open_store: Callable[..., Any]) -> None:
    server = Server(durable=True)
    try:
        queue = open_store(server.dsn(), create=True).queue("mail")
        queue.enqueue("before")
        server.crash()
        with pytest.raises(EngineUnavailable, match="nothing was changed"):
            queue.enqueue("down")
        server.start()
        queue.enqueue("after")
        assert payloads(queue) == ["before", "after"]
    finally:
        server.close()


def test_lost_reply_of_a_write_has_an_unknown_outcome(open_store: Callable[..., Any], postgres_url: str) -> None:
    """The enqueue is not repeated by Rota. Repeated by the caller with its key, it stores no second job (Q15)."""
    with proxy(postgres_url) as network:
        queue = open_store(network.url, notify=False).queue("mail")
        queue.enqueue("first")
        network.cut_reply_to = lambda data: b"enqueue" in data
        with pytest.raises(OutcomeUnknown, match="may or may not have happened"):
            queue.enqueue("once", unique_key="k")
        queue.enqueue("once", unique_key="k")

        assert payloads(queue) == ["first", "once"]


def test_lost_reply_of_a_read_is_asked_for_again(open_store: Callable[..., Any], postgres_url: str) -> None:
    with proxy(postgres_url) as network:
        queue = open_store(network.url, notify=False).queue("mail")
        queue.enqueue("job")
        network.cut_reply_to = lambda data: b"all_jobs" in data

        assert payloads(queue) == ["job"]
        assert network.cut_reply_to is None


def test_lost_reply_of_a_commit(open_store: Callable[..., Any], postgres_url: str) -> None:
    with proxy(postgres_url) as network:
        store = open_store(network.url, notify=False)
        tx = store.transaction()
        tx.__enter__()
        store.queue("mail").enqueue("job", tx=tx)
        network.cut_reply_to = lambda data: b"COMMIT\0" in data
        with pytest.raises(OutcomeUnknown):
            tx.__exit__(None, None, None)

        assert tx.committed is None
        assert payloads(store.queue("mail")) == ["job"]


def test_connection_lost_in_a_transaction(
    open_store: Callable[..., Any], postgres_url: str, postgres_server: Server
) -> None:
    store = open_store(postgres_url)
    queue = store.queue("mail")

    def enqueue_two() -> None:
        with store.transaction() as tx:
            queue.enqueue("first", tx=tx)
            postgres_server.terminate_sessions(database(postgres_url))
            queue.enqueue("second", tx=tx)

    with pytest.raises(TransactionAborted, match="run it again"):
        enqueue_two()
    assert payloads(queue) == []


def test_server_that_only_reads(
    open_store: Callable[..., Any], postgres_url: str, alter_database: Callable[[str, str], None]
) -> None:
    """After a failover the connection leads to a standby. Writes go on when there is a server that accepts them."""
    alter_database(postgres_url, "SET default_transaction_read_only = on")
    store = open_store(postgres_url, pool_size=1)
    queue = store.queue("mail")

    def enqueue_in_transaction() -> None:
        with store.transaction() as tx:
            queue.enqueue("in a transaction", tx=tx)

    for write in (lambda: queue.enqueue("alone"), enqueue_in_transaction):
        with pytest.raises(EngineUnavailable, match=r"read-only transaction \(25006\): nothing was changed"):
            write()
    alter_database(postgres_url, "RESET default_transaction_read_only")
    queue.enqueue("alone")
    enqueue_in_transaction()

    assert payloads(queue) == ["alone", "in a transaction"]


@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("55P03", EngineBusy),
        ("57014", EngineBusy),
        ("40001", EngineBusy),
        ("40P01", EngineBusy),
        ("53100", EngineFull),
        ("53300", EngineUnavailable),
        ("42P01", SchemaMismatch),
        ("XX000", EngineUnavailable),
    ],
)
def test_errors_of_the_server(
    postgres_url: str, code: str, error: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    """No exception of the driver reaches the caller."""
    monkeypatch.setattr("rota.engines.postgres.executor._TRIES", 3)
    with psycopg.connect(postgres_url) as connection:
        connection.execute(
            "CREATE FUNCTION rota.fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN"
            f" RAISE EXCEPTION 'on purpose' USING ERRCODE = '{code}'; END $$"
        )
        connection.execute("CREATE TRIGGER fail BEFORE INSERT ON rota.jobs FOR EACH ROW EXECUTE FUNCTION rota.fail()")

    with rota.open(postgres_url) as store:
        with pytest.raises(error, match=code) as caught:
            store.queue("mail").enqueue("job")
        assert isinstance(caught.value, RotaError)
        assert payloads(store.queue("mail")) == []


@pytest.mark.parametrize("isolation", ["repeatable read", "serializable"])
def test_stricter_default_isolation(
    postgres_url: str, isolation: str, alter_database: Callable[[str, str], None]
) -> None:
    """Conflicts are solved inside, and each job goes to one worker."""
    alter_database(postgres_url, f"SET default_transaction_isolation = '{isolation}'")
    claimed: list[int] = []
    errors: list[BaseException] = []
    with rota.open(postgres_url) as store:
        queue = store.queue("mail")
        queue.enqueue_many(range(200))

        def work() -> None:
            try:
                while jobs := queue.claim_batch("worker", 7):
                    assert queue.ack_batch(jobs, "worker") == len(jobs)
                    claimed.extend(job.payload for job in jobs)
            except BaseException as error:
                errors.append(error)

        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        work()

    assert errors == []
    assert sorted(claimed) == list(range(200))


# -- The pool ----------------------------------------------------------------------------------------------------------


def test_all_connections_are_in_use(postgres_url: str) -> None:
    with rota.open(postgres_url, pool_size=1, busy_timeout=0.1) as store:
        in_use = store.transaction()
        in_use.__enter__()
        # Another thread, because this one has a transaction already.
        with ThreadPoolExecutor(1) as other, pytest.raises(EngineBusy, match="pool_size"):
            other.submit(store.transaction().__enter__).result()
        in_use.rollback()

        with store.transaction():
            pass


def test_a_server_that_accepts_no_more_connections(postgres_url: str) -> None:
    """The threads take turns at those that there are."""
    with psycopg.connect(postgres_url, autocommit=True) as owner:
        owner.execute("CREATE ROLE crowded LOGIN CONNECTION LIMIT 2")
        try:
            owner.execute("GRANT USAGE ON SCHEMA rota TO crowded")
            owner.execute("GRANT ALL ON ALL TABLES IN SCHEMA rota TO crowded")
            owner.execute("GRANT ALL ON ALL SEQUENCES IN SCHEMA rota TO crowded")
            url = postgres_url.replace("postgres@", "crowded@")
            with rota.open(url, notify=False) as store, ThreadPoolExecutor(8) as threads:
                ids = threads.map(store.queue("mail").enqueue, range(100))
                assert len(set(ids)) == 100
            with rota.open(url, notify=False), rota.open(url, notify=False), pytest.raises(EngineUnavailable):
                rota.open(url, notify=False)
        finally:
            owner.execute("DROP OWNED BY crowded")
            owner.execute("DROP ROLE crowded")


def test_closed_store_leaves_no_session(
    open_store: Callable[..., Any], postgres_url: str, postgres_server: Server
) -> None:
    store = open_store(postgres_url)
    assert store.queue("mail").claim_one(wait=0.1) is None
    with store.transaction():
        pass
    store.close()

    until(lambda: postgres_server.sessions(database(postgres_url)) == [])


def test_pooler_that_switches_sessions(open_store: Callable[..., Any], postgres_url: str) -> None:
    """A prepared statement of one session does not exist in the next one."""
    with pooler(postgres_url, sessions=3) as between:
        store = open_store(between.url, pool_size=1, notify=False)
        queue = store.queue("mail")
        for number in range(20):
            queue.enqueue(number)
        with store.transaction() as tx:
            for number in range(20, 30):
                queue.enqueue(number, tx=tx)

        assert payloads(queue) == list(range(30))


# -- Forks -------------------------------------------------------------------------------------------------------------


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_forked_child_has_connections_of_its_own(postgres_url: str, postgres_server: Server) -> None:
    with rota.open(postgres_url) as store:
        queue = store.queue("mail")
        listener = store.listen("news", timeout=20)
        transaction: Any = store.session.engine.begin()
        transaction.connection.execute("CREATE TABLE rota.created (a int)")
        before = {pid for pid, _ in postgres_server.sessions(database(postgres_url))}
        child = os.fork()
        if child == 0:
            status = 1
            try:
                queue.enqueue("child")
                del transaction
                store.close()
                status = 0
            finally:
                os._exit(status)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0

        assert before <= {pid for pid, _ in postgres_server.sessions(database(postgres_url))}
        transaction.commit(lambda: None)
        store.notify("news", "still connected")
        assert next(listener) == "still connected"
        assert payloads(queue) == ["child"]


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_forks_while_other_threads_use_the_store(postgres_url: str) -> None:
    with rota.open(postgres_url) as store:
        queue = store.queue("mail")
        stop = threading.Event()

        def produce() -> None:
            while not stop.is_set():
                queue.enqueue("job")

        threads = [threading.Thread(target=produce) for _ in range(2)]
        for thread in threads:
            thread.start()
        children = []
        for _ in range(5):
            child = os.fork()
            if child == 0:
                status = 1
                try:
                    status = 0 if queue.claim_one("child", wait=20) else 1
                finally:
                    os._exit(status)
            children.append(child)
        statuses = [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children]
        stop.set()
        for thread in threads:
            thread.join()

        assert statuses == [0] * 5
        assert queue.stats().processing == 5
