"""Adapter selection. Connections are recognized by class name, so no database library has to be imported."""

from collections.abc import Mapping

from rota.engines.base.adapters.connection import ConnectionAdapter
from rota.engines.base.adapters.django import DjangoAdapter
from rota.engines.base.adapters.sqlalchemy import AsyncSQLAlchemyAdapter, SQLAlchemyAdapter

SYNC_CLASSES = {
    "sqlite3": ("Connection",),
    "psycopg": ("Connection",),
    "sqlalchemy": ("Connection", "Session", "scoped_session"),
    "django": ("BaseDatabaseWrapper", "ConnectionProxy"),
}
ASYNC_CLASSES = {
    "psycopg": ("AsyncConnection",),
    "asyncpg": ("Connection", "PoolConnectionProxy"),
    "sqlalchemy": ("AsyncConnection", "AsyncSession", "async_scoped_session"),
}


def adapt(
    connection: object, drivers: Mapping[str, type[ConnectionAdapter]], url: str, *, asynchronous: bool
) -> ConnectionAdapter:
    """Return the adapter for a connection.

    Args:
        connection: The value of `tx=`.
        drivers: The engine's adapters for plain driver connections, by package name.
        url: The store's URL, for error messages.
        asynchronous: Whether the call is async.

    Raises:
        TypeError: If the value is not a connection that suits this engine and this kind of call.
    """
    connection, package, is_async = _identify(connection)
    if is_async != asynchronous:
        remedy = (
            "an async call, such as `await task.aenqueue(…)` or one on store.as_async()"
            if is_async
            else "a sync call, such as `task.enqueue(…)` or one on store.as_sync()"
        )
        raise TypeError(f"tx= is a {_type_name(connection)}, which needs {remedy}")
    if package == "sqlalchemy":
        return AsyncSQLAlchemyAdapter(connection) if is_async else SQLAlchemyAdapter(connection)
    if package == "django":
        return DjangoAdapter(connection, lambda driver: adapt(driver, drivers, url, asynchronous=False))
    if package not in drivers:
        raise wrong_database_error(connection, url)
    return drivers[package](connection)


def wrong_database_error(connection: object, url: str) -> TypeError:
    """Return the error for a connection to another kind of database."""
    return TypeError(f"tx= is a {_type_name(connection)} for another kind of database: pass a connection to {url}")


def _identify(value: object) -> tuple[object, str, bool]:
    """Return the connection behind any instrumentation proxies, its package, and whether it is async."""
    connection = value
    while connection is not None:
        for cls in type(connection).__mro__:
            package = cls.__module__.partition(".")[0]
            is_async = cls.__name__ in ASYNC_CLASSES.get(package, ())
            if is_async or cls.__name__ in SYNC_CLASSES.get(package, ()):
                return connection, package, is_async
        connection = getattr(connection, "__wrapped__", None)
    raise TypeError(
        "tx= must be a store transaction, a sqlite3, psycopg, asyncpg or Django connection, or a SQLAlchemy "
        f"connection or session, got {_type_name(value)}"
    )


def _type_name(value: object) -> str:
    return f"{type(value).__module__}.{type(value).__qualname__}"
