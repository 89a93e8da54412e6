"""The application's connection settings do not affect Rota. Contract: X4."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import psycopg
import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

import rota
from rota.errors import TransactionAborted
from support.postgres import is_blocking
from support.wait import WAIT_TIMEOUT, until


@pytest.fixture
def store(postgres_url: str) -> Iterator[Any]:
    with rota.open(postgres_url) as store:
        yield store


@pytest.fixture
def queue(store: Any) -> Any:
    return store.queue("mail")


def payloads(queue: Any) -> list[Any]:
    return [job.payload for job in queue.jobs()]


def test_custom_type_adapters_are_ignored(queue: Any, postgres_url: str) -> None:
    class DecimalLoader(psycopg.adapt.Loader):
        def load(self, data: Any) -> Decimal:
            return Decimal(bytes(data).decode())

    class UpperCaseDumper(psycopg.adapt.Dumper):
        def dump(self, obj: Any) -> bytes:
            return str(obj).upper().encode()

    with psycopg.connect(postgres_url) as connection:
        connection.adapters.register_loader("int8", DecimalLoader)
        connection.adapters.register_dumper(str, UpperCaseDumper)
        job_id = queue.enqueue("job", tx=connection)

    assert type(job_id) is int
    assert payloads(queue) == ["job"]


def test_cursor_factories_and_session_settings_are_ignored(queue: Any, postgres_url: str) -> None:
    for factory in (psycopg.ClientCursor, psycopg.RawCursor):
        with psycopg.connect(postgres_url, cursor_factory=factory, prepare_threshold=0) as connection:
            connection.execute("SET standard_conforming_strings TO off")
            connection.execute("SET search_path TO pg_temp")
            queue.enqueue("a\\b'c", tx=connection)
            queue.enqueue_many(["a\\b'c"], tx=connection)

    assert payloads(queue) == ["a\\b'c"] * 4


def test_connection_subclasses_are_accepted(store: Any, queue: Any, postgres_url: str) -> None:
    class Connection(psycopg.Connection[Any]):
        """An application's own subclass."""

    with Connection.connect(postgres_url) as connection:
        queue.enqueue("own", tx=connection)
    with store.transaction() as tx:
        # As a helper would that only receives the connection.
        queue.enqueue("the store's", tx=tx.connection)

    assert payloads(queue) == ["own", "the store's"]


def test_pipeline_mode_works(queue: Any, postgres_url: str) -> None:
    with psycopg.connect(postgres_url) as connection, connection.pipeline():
        connection.execute("SELECT 1")
        queue.enqueue("job", tx=connection)

    assert payloads(queue) == ["job"]


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_stricter_isolation_levels_work(queue: Any, postgres_url: str, level: str) -> None:
    """A serialization failure raises `TransactionAborted`."""
    queue.enqueue_many(["acked", "renewed"])
    acked, renewed = queue.claim_batch("worker", 2)
    engine = create_engine(postgres_url.replace("postgresql:", "postgresql+psycopg:"), isolation_level=level)
    with Session(engine) as session:
        session.execute(text("SELECT count(*) FROM rota.jobs"))
        queue.enqueue("new", tx=session)
        acked.ack(tx=session)
        session.commit()

        session.execute(text("SELECT count(*) FROM rota.jobs"))
        renewed.heartbeat(60)
        with pytest.raises(TransactionAborted):
            renewed.ack(tx=session)
        session.rollback()
    engine.dispose()

    assert payloads(queue) == ["renewed", "new"]


def test_session_that_joined_an_open_transaction_wakes_nobody(store: Any, queue: Any, postgres_url: str) -> None:
    """A common test setup: the session reports a commit, but its connection has not committed."""
    woken: list[str] = []
    store.session.notifier.wake = woken.append
    engine = create_engine(postgres_url.replace("postgresql:", "postgresql+psycopg:"))
    with engine.connect() as connection:
        outer = connection.begin()
        with Session(bind=connection, join_transaction_mode="create_savepoint") as session:
            queue.enqueue("job", tx=session)
            session.commit()
        outer.rollback()
    engine.dispose()

    assert woken == []
    assert payloads(queue) == []


def test_enqueue_waits_for_an_uncommitted_unique_key(queue: Any, postgres_url: str) -> None:
    """Contract: Q15. After a rollback the key is free."""
    with psycopg.connect(postgres_url) as connection:
        queue.enqueue("rolled back", unique_key="k", tx=connection)
        waiting = threading.Thread(target=queue.enqueue, args=("stored",), kwargs={"unique_key": "k"})
        waiting.start()
        until(lambda: is_blocking(connection))
        connection.rollback()
        waiting.join(WAIT_TIMEOUT)

    assert payloads(queue) == ["stored"]
