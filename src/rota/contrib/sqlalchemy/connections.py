"""Tells what the open transaction of one connection has done.

PostgreSQL and `sqlite3` count the rows that have changed, which unlike the ORM includes raw SQL, triggers and functions
with side effects. On any other database, we count the statements that write, and so miss a `SELECT` that does.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, GenerativeSelect, event
from sqlalchemy.exc import DBAPIError

from rota.contrib.sqlalchemy import sqlalchemy_internals

# PostgreSQL assigns a transaction ID at the first write or row lock, and the locks on the tables tell the two apart.
# Its counts of tuples can include the connection's earlier transactions, so only their growth has a meaning.
_POSTGRES_STATUS = """
SELECT
    CASE
        WHEN txid_current_if_assigned() IS NULL THEN
            CASE WHEN count(*) > 0 OR EXISTS (SELECT FROM pg_cursors WHERE name <> '') THEN 'IN_USE' ELSE 'READ' END
        WHEN bool_or(locktype = 'relation' AND mode <> 'RowShareLock') THEN 'WRITTEN'
        ELSE 'LOCKED'
    END,
    coalesce(sum(
        pg_stat_get_xact_tuples_inserted(relation)
        + pg_stat_get_xact_tuples_updated(relation)
        + pg_stat_get_xact_tuples_deleted(relation)
    ) FILTER (WHERE mode = 'RowExclusiveLock'), 0)::bigint
FROM pg_locks WHERE pid = pg_backend_pid() AND locktype <> 'virtualxid' AND mode <> 'AccessShareLock'
"""
_POSTGRES_BRIEF_STATUS = "SELECT CASE WHEN txid_current_if_assigned() IS NULL THEN 'IN_USE' ELSE 'WRITTEN' END, 0"
_IN_FAILED_TRANSACTION = "25P02"
_PQTRANS_INTRANS = 2

_WRITE = re.compile(r"\s*(INSERT|UPDATE|DELETE|MERGE|REPLACE)\b", re.IGNORECASE)
_WRITING_CTE = re.compile(r"\s*WITH\b.*\(\s*(INSERT|UPDATE|DELETE|MERGE)\b", re.IGNORECASE | re.DOTALL)
_SCHEMA_CHANGE = re.compile(r"\s*(CREATE|ALTER|DROP|TRUNCATE|GRANT|REVOKE|COMMENT|REFRESH)\b", re.IGNORECASE)


class TxState(IntEnum):
    """What a transaction has done, in the order of how much its end matters."""

    READ = auto()
    IN_USE = auto()
    """It may hold a lock or a cursor."""
    LOCKED = auto()
    """It has locked rows on PostgreSQL, and changed none."""
    WRITTEN = auto()
    ABORTED = auto()
    """A failure has discarded what it may have written."""


class Status(NamedTuple):
    """A transaction's state, and a number that changes with each further write."""

    state: TxState
    changes: int = 0


@dataclass
class _Log:
    """The statements that have succeeded in a connection's transaction."""

    is_complete: bool
    """Whether the log began with the transaction."""
    has_only_selected: bool
    sqlite_changes_before: int = 0
    writes: int = 0
    has_changed_rows: bool = False
    schema_changes: int = 0
    """These need a count of their own, because they change no rows."""


_logs: WeakKeyDictionary[Connection, _Log] = WeakKeyDictionary()


def start_log(connection: Connection) -> None:
    """Follow a transaction that is beginning."""
    _start_log(connection, is_complete=True)


def ensure_log(connection: Connection) -> _Log:
    """Follow the rest of a transaction that has already begun."""
    return _logs.get(connection) or _start_log(connection, is_complete=False)


def _start_log(connection: Connection, *, is_complete: bool) -> _Log:
    if connection not in _logs:
        event.listen(connection, "after_cursor_execute", _note_statement)
    log = _logs[connection] = _Log(is_complete, has_only_selected=is_complete)
    if driver := sqlite_driver(connection):
        log.sqlite_changes_before = driver.total_changes
        # By default, `sqlite3` begins a transaction only for a write, so we know of one that we have missed.
        is_default = driver.isolation_level is not None and getattr(driver, "autocommit", None) is not False
        if not is_complete and is_default and driver.in_transaction:
            log.sqlite_changes_before -= 1
    return log


def _note_statement(connection: Connection, cursor: Any, sql: str, values: Any, context: Any, is_many: bool) -> None:
    log = _logs[connection]
    statement = context.compiled.statement if context and context.compiled else None
    if isinstance(statement, GenerativeSelect):
        is_streamed = context.execution_options.get("stream_results")
        if is_streamed or sqlalchemy_internals.locks_rows(statement) or _WRITING_CTE.match(sql):
            log.has_only_selected = False
        return
    log.has_only_selected = False
    if _SCHEMA_CHANGE.match(sql):
        log.schema_changes += 1
    elif getattr(statement, "is_dml", False) or _WRITE.match(sql) or (not cursor.description and cursor.rowcount > 0):
        log.writes += 1
        log.has_changed_rows |= cursor.rowcount > 0


def count_writing_statements(connection: Connection) -> int:
    """Return how many statements of the transaction have written. This is safe while another thread uses it."""
    return ensure_log(connection).writes


def sqlite_driver(connection: Connection) -> Any:
    """Return the `sqlite3` or aiosqlite connection, or None for any other driver, such as libSQL's."""
    if connection.dialect.name != "sqlite" or connection.invalidated:
        return None
    driver = connection.connection.driver_connection
    return driver if hasattr(driver, "total_changes") else None


def needs_query(connection: Connection) -> bool:
    """Return whether `read_status` has to ask the server: only on PostgreSQL, and once the driver has sent `BEGIN`."""
    if connection.dialect.name != "postgresql" or connection.invalidated:
        return False
    driver: Any = connection.connection.driver_connection
    if connection.dialect.driver == "asyncpg":
        return bool(driver.is_in_transaction())
    return not connection.dialect.driver.startswith("psycopg") or bool(driver.info.transaction_status)


def _is_known_healthy(connection: Connection) -> bool:
    """Return whether psycopg reports an open transaction that has not failed. This takes no round trip."""
    driver: Any = connection.connection.driver_connection
    return connection.dialect.driver.startswith("psycopg") and driver.info.transaction_status == _PQTRANS_INTRANS


def read_status(connection: Connection, *, is_brief: bool = False) -> Status:
    """Return the status of a connection's transaction.

    Args:
        connection: A connection in a transaction.
        is_brief: Only find out whether it has written or is aborted, and let a row lock count as a write. This spares
            PostgreSQL a scan of all its locks, which is too slow for every job.
    """
    log = ensure_log(connection)
    if connection.invalidated:
        return status_after_failure(connection)
    if is_brief and log.has_changed_rows and _is_known_healthy(connection):
        return Status(TxState.WRITTEN)
    if needs_query(connection):
        return _ask_postgres(connection, log, _POSTGRES_BRIEF_STATUS if is_brief else _POSTGRES_STATUS)
    if driver := sqlite_driver(connection):
        if not driver.in_transaction:
            return Status(TxState.READ)
        changes = driver.total_changes - log.sqlite_changes_before + log.schema_changes
        has_only_read = log.is_complete
    elif connection.dialect.name == "postgresql" or sqlalchemy_internals.is_autocommit(connection):
        return Status(TxState.READ)
    else:
        changes, has_only_read = log.writes, log.has_only_selected
    if changes:
        return Status(TxState.WRITTEN, changes)
    return Status(TxState.READ if has_only_read else TxState.IN_USE)


def status_after_failure(connection: Connection) -> Status:
    """Return the status of a transaction that can no longer commit. The database cannot tell us what it had done."""
    log = ensure_log(connection)
    may_have_written = not log.has_only_selected if connection.dialect.name == "postgresql" else log.writes
    return Status(TxState.ABORTED if may_have_written else TxState.IN_USE)


def _ask_postgres(connection: Connection, log: _Log, query: str) -> Status:
    had_only_selected = log.has_only_selected
    try:
        name, changes = connection.exec_driver_sql(query).one()
    except DBAPIError as error:
        if sqlstate(error) != _IN_FAILED_TRANSACTION:
            raise
        return status_after_failure(connection)
    state = TxState[name]
    # Our own query does not count, and its answer is better than what the statements suggest.
    log.has_only_selected = state is TxState.READ or (had_only_selected and state is not TxState.WRITTEN)
    if state is TxState.WRITTEN or (state is TxState.LOCKED and log.schema_changes):
        return Status(TxState.WRITTEN, changes + log.schema_changes)
    return Status(state)


def sqlstate(error: BaseException | None) -> str | None:
    """Return PostgreSQL's code for an error that SQLAlchemy has raised."""
    original = getattr(error, "orig", None)
    return getattr(original, "sqlstate", None) or getattr(original, "pgcode", None)
