"""Keeps an abandoned `QuerySet.iterator()` from harming other jobs, on PostgreSQL.

The iterator closes its server-side cursor when it is freed. If a traceback keeps it alive, that happens in another
thread, when another job may have the connection:

- A cursor that was opened in a transaction has ended with it, but psycopg 3 still sends `CLOSE`. That fails in the
  other job's transaction, whose `COMMIT` then rolls back without an error.
- Any other cursor is holdable, so it stays on the server. Its `CLOSE` waits for the other job's query, or forever if
  the connection is closed or returned to the pool before the reply arrives.

Dropping the traceback's variables would take them from error trackers, and miss an iterator in a reference cycle. So we
track each thread's cursors, close them when its job ends, and disable the iterator's own `close`.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary, WeakSet


class _ThreadState(threading.local):
    def __init__(self) -> None:
        self.has_opened_any = False  # Every job asks for the cursors, and even an empty `WeakSet` is slow to read.
        self.cursors: WeakSet[Any] = WeakSet()  # Django's wrappers around the driver's cursors.


_thread = _ThreadState()
# For each driver connection, the names of the cursors that are marked as closed but may still be on the server.
_leftovers: WeakKeyDictionary[Any, list[str]] = WeakKeyDictionary()


def tracked_cursors() -> list[Any]:
    """Return the server-side cursors that this thread has opened."""
    return list(_thread.cursors) if _thread.has_opened_any else []


def close_ended_cursors() -> None:
    """Mark this thread's cursors as closed if their transaction has ended. This sends nothing to the server."""
    for cursor in tracked_cursors():
        if cursor.db.autocommit and not cursor.withhold:  # Autocommit is off inside an `atomic` block.
            _mark_closed(cursor)


def close_cursors(keep: Collection[Any] = ()) -> None:
    """Close this thread's cursors, except those in `keep`, once the code that opened them has ended."""
    for cursor in tracked_cursors():
        if cursor not in keep:
            _close(cursor)


def close_pooled_cursors() -> None:
    """Close this thread's cursors on pooled connections, before those are returned."""
    for cursor in tracked_cursors():
        if getattr(cursor.db, "pool", None):
            _close(cursor)


def _close(cursor: Any) -> None:
    connection = cursor.db
    # The job's own blocks have ended, but a `TestCase` keeps its transaction open around a drain.
    may_be_on_server = not cursor.closed and (cursor.withhold or connection.in_atomic_block)
    _mark_closed(cursor)
    if not may_be_on_server:
        return
    _leftovers.setdefault(cursor.rota_driver_connection, []).append(cursor.name)
    if connection.in_atomic_block or getattr(connection, "pool", None) or connection.settings_dict["CONN_MAX_AGE"] != 0:
        _close_leftovers(connection)
    elif connection.Database.__name__ == "psycopg":
        # Django is about to close the connection, so the job need not wait for the server. But the event loop may be
        # sending a `CLOSE` for an `aiterator`, and must get its reply first. This waits for that, and sends nothing.
        with suppress(Exception):  # A pool's proxy raises once the job has returned it.
            cursor.cursor.close()


def _mark_closed(cursor: Any) -> None:
    """Close a cursor on the client only, and turn the iterator's later `close` into a no-op."""
    cursor.close = lambda: None  # Even for a closed cursor, psycopg 3 would wait for the connection's running query.
    if (driver := cursor.db.Database).__name__ == "psycopg":
        driver.Cursor.close(cursor.cursor)  # Unlike `ServerCursor`, its base class sends nothing.
    _thread.cursors.discard(cursor)


def _close_leftovers(connection: Any) -> None:
    """Close the leftover cursors of the driver connection that this thread holds.

    That frees their rows, and their names, which Django may choose again in a later thread. If a job has already
    returned a cursor's connection to the pool, the next checkout does this instead. Using that connection now could
    crash the process, because another thread may close it during the call.
    """
    if not _leftovers or connection.connection is None:
        return
    with suppress(Exception), connection.wrap_database_errors:  # Makes Django check the connection after an error.
        driver_connection = connection.connection.cursor().connection  # Unwraps the proxy of a tracer or a pool.
        while names := _leftovers.get(driver_connection):
            # The cursor may be gone, for example after a rollback to a savepoint, and a plain `CLOSE` would then abort
            # the transaction. For a new cursor object of the same name, the driver first checks that it exists.
            stand_in = connection.make_cursor(driver_connection.cursor(names.pop(), withhold=True))
            try:
                stand_in.close()
            finally:
                _mark_closed(stand_in)  # After an error, psycopg 3 would warn that it was left open.


def track(connection: Any, **kwargs: Any) -> None:
    """Track a connection's cursors. Call this whenever Django opens one, or takes one from the pool."""
    if connection.vendor != "postgresql":
        return
    if _track not in connection.execute_wrappers:
        # Insert it first, because the application's `with connection.execute_wrapper(...)` pops the last one on exit.
        connection.execute_wrappers.insert(0, _track)
    _close_leftovers(connection)


def _track(execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]) -> Any:
    cursor = context["cursor"]
    if hasattr(cursor.cursor, "withhold") and cursor.name:  # In psycopg2, ordinary cursors have these attributes too.
        # With django-db-connection-pool, the cursor's connection is SQLAlchemy's proxy. Unwrap it now, because the
        # proxy forgets the driver connection once the job has returned that to the pool.
        cursor.rota_driver_connection = getattr(cursor.connection, "driver_connection", cursor.connection)
        _thread.cursors.add(cursor)
        _thread.has_opened_any = True
    return execute(sql, params, many, context)
