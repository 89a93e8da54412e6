"""Connections that `tx=` rejects, without storing anything. Contract: X4."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import pytest
import sqlalchemy
from sqlalchemy.orm import Session

import rota
from rota.errors import TransactionAborted, TransactionError

from .libraries import Django


@pytest.fixture
def queue(url: str) -> Iterator[Any]:
    with rota.open(url) as store:
        queue = store.queue("mail")
        yield queue
        assert queue.jobs() == []


@pytest.fixture
def connect(url: str) -> Iterator[Callable[..., Any]]:
    """Connects to the store's database with its driver."""
    connections: list[Any] = []

    def connect(**options: Any) -> Any:
        if url.startswith("sqlite"):
            connections.append(sqlite3.connect(url.removeprefix("sqlite:///"), **options))
        else:
            connections.append(psycopg.connect(url, **options))
        return connections[-1]

    yield connect
    for connection in connections:
        connection.close()


def test_autocommit_is_rejected(engine: str, queue: Any, connect: Callable[..., Any]) -> None:
    connection = connect(isolation_level=None) if engine == "sqlite" else connect(autocommit=True)

    with pytest.raises(TransactionError, match="each statement would be committed by itself"):
        queue.enqueue("job", tx=connection)


def test_arbitrary_object_is_rejected(queue: Any) -> None:
    with pytest.raises(TypeError, match=r"tx= must be .* got builtins\.object"):
        queue.enqueue("job", tx=object())


def test_another_database_is_rejected(
    engine: str, queue: Any, tmp_path: Path, empty_postgres_url: str, postgres_server: Any
) -> None:
    others: list[Any] = []
    if engine == "sqlite":
        others = [sqlite3.connect(":memory:"), sqlite3.connect(tmp_path / "other.db")]
    else:
        others = [psycopg.connect(empty_postgres_url)]

    for other in others:
        with pytest.raises(TransactionError, match=r"only in one file|is not the store's.*only in one database"):
            queue.enqueue("job", tx=other)
        other.close()


def test_another_engine_is_rejected(engine: str, queue: Any, tmp_path: Path, empty_postgres_url: str) -> None:
    url = f"sqlite:///{tmp_path}/other.db"
    if engine == "sqlite":
        url = empty_postgres_url.replace("postgresql:", "postgresql+psycopg:")
    alchemy = sqlalchemy.create_engine(url)

    with alchemy.connect() as other:
        with pytest.raises(TypeError, match="another kind of database"):
            queue.enqueue("job", tx=other)
        with pytest.raises(TypeError, match="another kind of database"):
            queue.enqueue("job", tx=other.connection.driver_connection)
    alchemy.dispose()


def test_sync_call_rejects_an_async_connection(postgres_url: str) -> None:
    async def enqueue() -> None:
        connection = await asyncpg.connect(postgres_url)
        with rota.open(postgres_url) as store:
            async with connection.transaction():
                with pytest.raises(TypeError, match=r"needs an async call, .* on store.as_async\(\)"):
                    store.queue("mail").enqueue("refused", tx=connection)
                await store.as_async().queue("mail").enqueue("job", tx=connection)
            assert [job.payload for job in store.queue("mail").jobs()] == ["job"]
        await connection.close()

    asyncio.run(enqueue())


def test_read_only_transaction_is_rejected(engine: str, queue: Any, connect: Callable[..., Any]) -> None:
    connection = connect()
    if engine == "sqlite":
        connection.execute("PRAGMA query_only = ON")
    else:
        connection.read_only = True

    with pytest.raises(TransactionError, match="tx= cannot be used here"):
        queue.enqueue("job", tx=connection)


def test_closed_connection_is_rejected(queue: Any, connect: Callable[..., Any]) -> None:
    connection = connect()
    connection.close()

    with pytest.raises(TransactionError, match="closed"):
        queue.enqueue("job", tx=connection)


def test_unbound_session_is_rejected(queue: Any) -> None:
    with Session() as session, pytest.raises(TransactionError, match="several engines, or with none"):
        queue.enqueue("job", tx=session)


def test_broken_atomic_block_is_rejected(url: str, queue: Any) -> None:
    from django.db import transaction

    application = Django(url, None)
    with transaction.atomic(using=application.alias):
        with pytest.raises(KeyError), transaction.atomic(using=application.alias, savepoint=False):
            raise KeyError
        with pytest.raises(TransactionAborted, match="Django rolls it back"):
            queue.enqueue("job", tx=application.tx)
    application.close()


def test_django_connection_from_another_thread_is_rejected(url: str, queue: Any) -> None:
    application = Django(url, None)
    errors: list[BaseException] = []

    def enqueue() -> None:
        try:
            queue.enqueue("job", tx=application.tx)
        except TransactionError as error:
            errors.append(error)

    application.begin()
    thread = threading.Thread(target=enqueue)
    thread.start()
    thread.join()
    application.rollback()
    application.close()

    assert len(errors) == 1


def test_converters_for_builtin_types_are_rejected(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setitem(sqlite3.converters, "INTEGER", bytes)
    path = tmp_path / "store.db"
    with rota.open(f"sqlite:///{path}") as store:
        connection = sqlite3.connect(path, detect_types=sqlite3.PARSE_DECLTYPES)
        with pytest.raises(TransactionError, match="detect_types"):
            store.queue("mail").enqueue("job", tx=connection)
        connection.close()
