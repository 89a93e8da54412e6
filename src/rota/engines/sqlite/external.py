"""Operations on the caller's own connection to the store's file (X4)."""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar

from rota.core import forks
from rota.engines.base.adapters import (
    AsyncAlchemyConnection,
    CallerConnection,
    CallersTransaction,
    recognise,
    wrong_engine,
)
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite.connection import run_on
from rota.engines.sqlite.errors import code_of, is_too_old, translate
from rota.engines.sqlite.opening import DatabaseFile, identify
from rota.engines.sqlite.parameters import start
from rota.engines.sqlite.transaction import TransactionQueues
from rota.errors import EngineBusy, RotaError, TransactionAborted, TransactionError

T = TypeVar("T")

_FILES = Statement("PRAGMA database_list")
# A row of both types that the tables have, as it is without converters.
_EXAMPLE = Statement("SELECT name, version FROM rota_schema, sqlite_master WHERE name = 'rota_schema'")
_BEGIN = Statement("BEGIN IMMEDIATE", returns_rows=False)
# Makes an open transaction the writer before it reads. SQLite waits for the lock only in a transaction that has not
# read.
_BECOME_WRITER = Statement("DELETE FROM rota_jobs WHERE 0", returns_rows=False)
_SAVEPOINT = Statement("SAVEPOINT rota_operation", returns_rows=False)
_ROLLBACK_TO = Statement("ROLLBACK TO rota_operation", returns_rows=False)
_RELEASE = Statement("RELEASE rota_operation", returns_rows=False)

# With ``check_same_thread=False``, threads may share a connection. Their operations take turns. Otherwise, one that
# fails would also undo what another one has done since then. The keys are ids, because a connection has no weak
# references. A later connection with the same id may have the same turns.
_turns: dict[int, Any] = {}
forks.in_child(_turns.clear)


class Sqlite3Connection(CallerConnection):
    """A ``sqlite3.Connection``."""

    advice = 'run connection.execute("BEGIN IMMEDIATE") first, and "COMMIT" at the end'

    def execute(self, statement: Statement, values: Sequence[Any]) -> Any:
        connection: sqlite3.Connection = self.given
        factory = connection.text_factory
        # A cursor that is made like this ignores the connection's row_factory.
        cursor = sqlite3.Cursor(connection)
        connection.text_factory = str
        try:
            return run_on(cursor, _single(statement, values))
        finally:
            connection.text_factory = factory


class AdoptedConnection(CallersTransaction, TransactionQueues):
    """The caller's connection. Rota never commits, rolls back or retries on it."""

    def __init__(self, file: DatabaseFile, now: Callable[[], int], caller: CallerConnection) -> None:
        self._file = file
        self._now = now
        self._caller = caller
        self.connection = caller.given
        self.on_commit = caller.on_commit

    def write(self, operation: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        """Run an operation. If it fails, nothing of it remains in the caller's transaction."""
        return self._run(operation, args, kwargs, is_writing=True)

    def read(self, operation: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        """Run an operation that only reads, and does not wait for the lock of the writer."""
        return self._run(operation, args, kwargs, is_writing=False)

    def _run(
        self, operation: Callable[..., Steps[T]], args: tuple[Any, ...], kwargs: dict[str, Any], *, is_writing: bool
    ) -> T:
        if not isinstance(self._caller, Sqlite3Connection):
            return self._run_alone(operation, args, kwargs, is_writing=is_writing)
        turn = _turns.setdefault(id(self.connection), threading.RLock())
        if not turn.acquire(timeout=self._file.busy_timeout):
            raise EngineBusy(
                f"another thread has used the connection tx= for {self._file.busy_timeout:g} seconds, so nothing was "
                "changed: give each thread its own connection"
            )
        try:
            return self._run_alone(operation, args, kwargs, is_writing=is_writing)
        finally:
            turn.release()

    def _run_alone(
        self, operation: Callable[..., Steps[T]], args: tuple[Any, ...], kwargs: dict[str, Any], *, is_writing: bool
    ) -> T:
        run = self._caller.run
        is_begun = False
        try:
            run(self._begin(is_writing))
            is_begun = True
            self._check_converters()
            run(_single(_SAVEPOINT))
            try:
                result = run(start(operation(self._now(), *args, **kwargs)))
            except BaseException:
                if self._caller.driver.in_transaction:
                    run(_single(_ROLLBACK_TO))
                    run(_single(_RELEASE))
                raise
            run(_single(_RELEASE))
            return result
        except Exception as error:
            original = getattr(error, "orig", None) or error
            if isinstance(original, sqlite3.Error):
                raise self._translate(original, is_begun) from error
            raise

    def call_async(self, operation: Callable[..., T], *args: Any, **kwargs: Any) -> Awaitable[T]:
        """Run an operation of this transaction without blocking the event loop."""
        assert isinstance(self._caller, AsyncAlchemyConnection)
        return self._caller.call_async(operation, *args, **kwargs)

    def savepoint(self, name: str) -> None:
        """Begin a part of the transaction that can be undone alone."""
        self._caller.run(_single(Statement(f"SAVEPOINT {name}", returns_rows=False)))

    def release(self, name: str) -> None:
        """End a savepoint and keep its changes."""
        self._caller.run(_single(Statement(f"RELEASE {name}", returns_rows=False)))

    def rollback_to(self, name: str) -> None:
        """Undo what was done since the savepoint, and end it."""
        self._caller.run(_single(Statement(f"ROLLBACK TO {name}", returns_rows=False)))
        self.release(name)

    def _begin(self, is_writing: bool) -> Steps[None]:
        """Make sure that the connection leads to the store's file, in a transaction, and can write if it has to."""
        self._caller.check()
        driver = self._caller.driver
        if not hasattr(driver, "in_transaction") or not hasattr(driver, "isolation_level"):
            raise wrong_engine(self.connection, self._file.path)
        files = {name: path for _, name, path in (yield _FILES, ())}
        # A connection that was opened before the file was replaced still has the same path.
        self._file.check()
        if not files["main"] or identify(files["main"]) != self._file.identity:
            raise TransactionError(
                f"tx= is a connection to {files['main'] or 'a database in memory'}, but the store is "
                f"{self._file.path}: only in one file can both be committed together"
            )
        if driver.in_transaction:
            if is_writing:
                yield _BECOME_WRITER, ()
        elif _commits_each_statement(driver):
            raise TransactionError(
                "tx= is a connection in autocommit mode and in no transaction, so each statement would be committed by "
                f"itself: {self._caller.advice}"
            )
        else:
            # The driver would begin a transaction with the first statement that writes.
            yield _BEGIN, ()

    def _check_converters(self) -> None:
        """Refuse a connection with ``detect_types`` if the program's converters change what Rota reads."""
        if {"INTEGER", "TEXT"}.isdisjoint(getattr(sqlite3, "converters", ())):
            return
        try:
            ((name, version),) = self._caller.run(_single(_EXAMPLE))
        except (TypeError, ValueError, ArithmeticError, LookupError):
            name = version = None
        if name != "rota_schema" or type(version) is not int:
            raise TransactionError(
                f"{self._file.path}: tx= is a connection with detect_types, and a converter for INTEGER or TEXT "
                "changes what it reads: give its type another name, or use another connection"
            )

    def _translate(self, error: sqlite3.Error, is_begun: bool) -> RotaError:
        path = self._file.path
        if is_too_old(error):
            return TransactionAborted(
                f"{path}: others have written since this transaction first read, so it can only be rolled back: begin "
                "it with BEGIN IMMEDIATE, and run it again"
            )
        if isinstance(error, sqlite3.ProgrammingError) or code_of(error) == sqlite3.SQLITE_READONLY:
            return TransactionError(f"tx= cannot be used here: {error}")
        if is_begun and not self._caller.driver.in_transaction:
            return TransactionAborted(f"{path}: {error}, so the transaction is rolled back: run it again")
        return translate(error, path)


def adopt(file: DatabaseFile, now: Callable[[], int], given: Any, *, asynchronous: bool) -> AdoptedConnection:
    """Return operations on a connection. Raises ``TypeError`` if it cannot lead to a SQLite file."""
    caller = recognise(given, {"sqlite3": Sqlite3Connection}, f"sqlite:///{file.path}", asynchronous=asynchronous)
    return AdoptedConnection(file, now, caller)


def _single(statement: Statement, values: Sequence[Any] = ()) -> Steps[Any]:
    return (yield statement, values)


def _commits_each_statement(driver: Any) -> bool:
    """Return whether Python's driver begins no transaction by itself. Python 3.12 has added ``autocommit``."""
    autocommit = getattr(driver, "autocommit", -1)
    return autocommit is True or (autocommit == -1 and driver.isolation_level is None)
