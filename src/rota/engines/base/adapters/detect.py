"""Finds out what ``tx=`` was given, by the names of its classes, so that no library is imported."""

from __future__ import annotations

from typing import Any

from rota.engines.base.adapters.connection import CallerConnection
from rota.engines.base.adapters.django import DjangoConnection
from rota.engines.base.adapters.sqlalchemy import AlchemyConnection, AsyncAlchemyConnection

_ACCEPTED = (
    "a transaction of the store, sqlite3.Connection, psycopg.Connection or AsyncConnection, asyncpg.Connection, "
    "SQLAlchemy's Connection, Session or their async forms, or Django's connection"
)
# Packages, their classes, and whether these are for asyncio. Subclasses count.
_CLASSES = {
    ("sqlite3", "Connection"): False,
    ("psycopg", "Connection"): False,
    ("psycopg", "AsyncConnection"): True,
    ("asyncpg", "Connection"): True,
    ("asyncpg", "PoolConnectionProxy"): True,
    ("sqlalchemy", "Connection"): False,
    ("sqlalchemy", "Session"): False,
    ("sqlalchemy", "scoped_session"): False,
    ("sqlalchemy", "AsyncConnection"): True,
    ("sqlalchemy", "AsyncSession"): True,
    ("sqlalchemy", "async_scoped_session"): True,
    ("django", "BaseDatabaseWrapper"): False,
    ("django", "ConnectionProxy"): False,
}


def recognise(
    given: Any, drivers: dict[str, type[CallerConnection]], url: str, *, asynchronous: bool
) -> CallerConnection:
    """Return how to use a connection. ``drivers`` has the classes for the drivers of this engine.

    Raises ``TypeError`` if it is no connection, one of the other kind, or one that cannot lead to this engine.
    """
    given = unwrap(given)
    package, kind = _find_class(given)
    if package is None:
        raise TypeError(f"tx= must be {_ACCEPTED}, got {_name(given)}")
    if _CLASSES[package, kind] is not asynchronous:
        needed = (
            "a sync call: task.enqueue(…), or one of store.as_sync()"
            if asynchronous
            else "an async call: `await task.aenqueue(…)`, or one of store.as_async()"
        )
        raise TypeError(f"tx= is a {_name(given)}, which needs {needed}")
    if package == "sqlalchemy":
        return AsyncAlchemyConnection(given) if asynchronous else AlchemyConnection(given)
    if package == "django":
        return DjangoConnection(given, lambda connection: recognise(connection, drivers, url, asynchronous=False))
    if package not in drivers:
        raise wrong_engine(given, url)
    return drivers[package](given)


def wrong_engine(given: Any, url: str) -> TypeError:
    """Return the error for a connection to another kind of database."""
    return TypeError(f"tx= is a {_name(given)}, which does not lead to {url}")


def unwrap(given: Any) -> Any:
    """Return the connection behind the proxy of an instrumentation, such as OpenTelemetry's."""
    inner = given
    while _find_class(inner)[0] is None:
        inner = getattr(inner, "__wrapped__", None)
        if inner is None:
            return given
    return inner


def _find_class(given: Any) -> tuple[str | None, str]:
    for cls in type(given).__mro__:
        found = cls.__module__.partition(".")[0], cls.__name__
        if found in _CLASSES:
            return found
    return None, ""


def _name(given: Any) -> str:
    return f"{type(given).__module__}.{type(given).__qualname__}"
