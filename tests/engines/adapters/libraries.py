"""One interface over every database library that `tx=` accepts."""

from __future__ import annotations

import itertools
import sqlite3
from collections.abc import Callable
from typing import Any

from support.blocking import EventLoop


class Application:
    """An application using one database library. `tx` is its connection."""

    asynchronous = False
    has_commit_hook = False
    """Whether the library has a commit hook, which wakes waiting claims immediately."""

    def __init__(self, url: str, loop: EventLoop | None) -> None:
        self.url = url
        self.file = url.removeprefix("sqlite:///")
        self.call: Callable[..., Any] = lambda function, *args: function(*args)
        if self.asynchronous:
            assert loop is not None
            self.call = loop.call
        self.tx: Any = self.call(self.connect)

    def connect(self) -> Any:
        raise NotImplementedError

    def begin(self) -> None:
        """Begin a transaction, unless the library does so implicitly."""

    def execute(self, text: str) -> None:
        self.call(self.tx.execute, text)

    def savepoint(self) -> Callable[[], None]:
        """Create a savepoint and return a function that rolls back to it."""
        self.execute("SAVEPOINT mine")
        return lambda: self.execute("ROLLBACK TO SAVEPOINT mine")

    def commit(self) -> None:
        self.call(self.tx.commit)

    def rollback(self) -> None:
        self.call(self.tx.rollback)

    def close(self) -> None:
        self.call(self.tx.close)


class Sqlite3(Application):
    def connect(self) -> Any:
        connection = sqlite3.connect(self.file, timeout=20, check_same_thread=False)
        connection.row_factory = sqlite3.Row
        connection.text_factory = bytes
        return connection


class Sqlite3ExplicitBegin(Application):
    def connect(self) -> Any:
        return sqlite3.connect(self.file, timeout=20, isolation_level=None, check_same_thread=False)

    def begin(self) -> None:
        self.execute("BEGIN IMMEDIATE")


class Psycopg(Application):
    def connect(self) -> Any:
        import psycopg

        return psycopg.connect(self.url, row_factory=psycopg.rows.dict_row)


class AsyncPsycopg(Application):
    asynchronous = True

    async def connect(self) -> Any:
        import psycopg

        return await psycopg.AsyncConnection.connect(self.url)


class Asyncpg(Application):
    asynchronous = True

    async def connect(self) -> Any:
        import asyncpg

        return await asyncpg.connect(self.url)

    def begin(self) -> None:
        self.transaction = self.tx.transaction()
        self.call(self.transaction.start)

    def commit(self) -> None:
        self.call(self.transaction.commit)

    def rollback(self) -> None:
        self.call(self.transaction.rollback)


class AlchemyConnection(Application):
    driver = "psycopg"

    def connect(self) -> Any:
        import sqlalchemy

        self.engine = sqlalchemy.create_engine(self.url.replace("postgresql:", f"postgresql+{self.driver}:"))
        return self.open()

    def open(self) -> Any:
        return self.engine.connect()

    def execute(self, text: str) -> None:
        import sqlalchemy

        self.call(self.tx.execute, sqlalchemy.text(text))

    def savepoint(self) -> Callable[[], None]:
        async def begin() -> Any:
            return await self.tx.begin_nested()

        nested = self.call(begin) if self.asynchronous else self.tx.begin_nested()
        return lambda: self.call(nested.rollback)

    def close(self) -> None:
        super().close()
        self.call(self.engine.dispose)


class AlchemySession(AlchemyConnection):
    has_commit_hook = True

    def open(self) -> Any:
        from sqlalchemy.orm import Session

        return Session(self.engine)


class AsyncAlchemyConnection(AlchemyConnection):
    asynchronous = True
    driver = "asyncpg"

    async def connect(self) -> Any:
        from sqlalchemy.ext.asyncio import create_async_engine

        url = self.url.replace("postgresql:", f"postgresql+{self.driver}:").replace("sqlite:", "sqlite+aiosqlite:")
        self.engine = create_async_engine(url)
        return await self.open()

    async def open(self) -> Any:
        return await self.engine.connect()


class AsyncAlchemySession(AsyncAlchemyConnection):
    has_commit_hook = True

    async def open(self) -> Any:
        from sqlalchemy.ext.asyncio import AsyncSession

        return AsyncSession(self.engine)


class AsyncAlchemyPsycopg(AsyncAlchemySession):
    driver = "psycopg"


class Django(Application):
    has_commit_hook = True
    numbers = itertools.count(1)

    def connect(self) -> Any:
        import django
        from django.conf import settings
        from django.db import connections

        if not settings.configured:
            settings.configure(DATABASES={}, USE_TZ=True)
            django.setup()
        database: dict[str, Any] = {"ENGINE": "django.db.backends.sqlite3", "NAME": self.file}
        if self.url.startswith("postgresql"):
            import psycopg

            params = psycopg.conninfo.conninfo_to_dict(self.url)
            database = {"ENGINE": "django.db.backends.postgresql", "NAME": params["dbname"], "USER": params["user"]}
            database |= {"HOST": params["host"], "PORT": str(params["port"]), "PASSWORD": params.get("password", "")}
        # Django caches connections by alias, so a reused alias would point to an earlier test's database.
        self.alias = f"application{next(self.numbers)}"
        configured = connections.configure_settings({"default": {}, self.alias: database})
        connections.settings[self.alias] = configured[self.alias]
        return connections[self.alias]

    def begin(self) -> None:
        from django.db import transaction

        self.blocks = [transaction.atomic(using=self.alias)]
        self.blocks[0].__enter__()

    def execute(self, text: str) -> None:
        with self.tx.cursor() as cursor:
            cursor.execute(text)

    def savepoint(self) -> Callable[[], None]:
        from django.db import transaction

        nested = transaction.atomic(using=self.alias)
        nested.__enter__()
        return lambda: nested.__exit__(KeyError, KeyError(), None)

    def commit(self) -> None:
        self.blocks[0].__exit__(None, None, None)

    def rollback(self) -> None:
        self.blocks[0].__exit__(KeyError, KeyError(), None)

    def close(self) -> None:
        from django.db import connections

        super().close()
        # Django touches every registered connection when settings change.
        del connections[self.alias], connections.settings[self.alias]


ORMS = (AlchemyConnection, AlchemySession, Django, AsyncAlchemyConnection, AsyncAlchemySession)
LIBRARIES: dict[str, tuple[type[Application], ...]] = {
    "sqlite": (Sqlite3, Sqlite3ExplicitBegin, *ORMS),
    "postgresql": (Psycopg, AsyncPsycopg, Asyncpg, AsyncAlchemyPsycopg, *ORMS),
}
