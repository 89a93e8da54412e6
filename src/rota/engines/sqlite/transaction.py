"""Transactions of the engine (X1, X2), which keep the writing connection until they end.

Each operation runs in a savepoint, so that an operation that fails or is interrupted leaves nothing.
"""

from __future__ import annotations

import os
import sqlite3
import threading
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar, cast

from rota.core.clock import monotonic
from rota.engines.base.calls import Calls
from rota.engines.base.interrupts import wait_for
from rota.engines.base.statements import Steps
from rota.engines.sqlite import channels
from rota.engines.sqlite.connection import Writer, run_on
from rota.engines.sqlite.errors import is_busy, translate
from rota.engines.sqlite.lines import READ_COUNTER, SET_COUNTER
from rota.engines.sqlite.parameters import start
from rota.engines.sqlite.queue import SqliteQueue
from rota.engines.sqlite.schedules import SqliteSchedules
from rota.errors import RotaError, TransactionAborted, TransactionError

T = TypeVar("T")

_OPERATION = "rota_operation"
_WHOLE = "rota_transaction"


class TransactionQueues:
    """What all transactions share: their queues, and notifications."""

    def write(self, operation: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        """Run an operation in the transaction."""
        raise NotImplementedError

    def read(self, operation: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        """Run an operation that only reads, and sees the changes of the transaction."""
        return self.write(operation, *args, **kwargs)

    def queue(self, queue: Any) -> SqliteQueue:
        """Return the same queue with operations that belong to this transaction."""
        return cast(SqliteQueue, queue).on(self)

    @property
    def schedules(self) -> SqliteSchedules:
        """The schedules of the store, with operations that belong to this transaction."""
        return SqliteSchedules(self)

    def notify(self, channel: str, payload: str | None) -> None:
        """Notify the listeners of a channel when the transaction commits."""
        self.write(channels.notify, channel, payload)


class SqliteTransaction(TransactionQueues):
    """A transaction on the writing connection of the engine. ``begin`` returns it."""

    def __init__(self, writer: Writer, cursor: sqlite3.Cursor, now: Callable[[], int], calls: Calls) -> None:
        self._writer = writer
        self._cursor = cursor
        self._now = now
        self._calls = calls
        self._path = writer.file.path
        self._process = os.getpid()
        self._begun_at = monotonic()
        self._is_open = True
        self._is_broken = False
        # Whether an operation has begun a savepoint and not ended it.
        self._in_operation = False
        # Threads that use one transaction take turns.
        self._lock = threading.Lock()
        self._connection = cursor.connection
        # Whether the user had the connection, and may have changed its settings.
        self._is_lent = False
        execute = cursor.execute
        execute(f"SAVEPOINT {_WHOLE}")
        ((self._first_number,),) = execute(READ_COUNTER.text).fetchall()

    @property
    def is_open(self) -> bool:
        """Whether it still keeps the writing connection."""
        return self._is_open

    @property
    def connection(self) -> sqlite3.Connection:
        """The connection, for statements of the user."""
        self._is_lent = True
        return self._connection

    # -- Operations ----------------------------------------------------------------------------------------------------

    def write(self, operation: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        """Run an operation in this transaction."""
        result: T = self._alone(self._run, lambda now: operation(now, *args, **kwargs))
        return result

    def _run(self, operation: Callable[[int], Steps[T]]) -> T:
        execute = self._cursor.execute
        self._in_operation = True
        execute(f"SAVEPOINT {_OPERATION}")
        result: T = run_on(self._cursor, start(operation(self._now())))
        execute(f"RELEASE {_OPERATION}")
        self._in_operation = False
        return result

    def savepoint(self, name: str) -> None:
        """Begin a part of the transaction that can be undone alone."""
        self._alone(self._cursor.execute, f"SAVEPOINT {name}")

    def release(self, name: str) -> None:
        """End a savepoint and keep its changes."""
        self._alone(self._cursor.execute, f"RELEASE {name}")

    def rollback_to(self, name: str) -> None:
        """Undo what was done since the savepoint, and end it."""
        try:
            self._alone(self._undo_to, name)
            self._alone(self._cursor.execute, f"RELEASE {name}")
        except RotaError:
            # The transaction is over. The commit says so.
            self._is_broken = True

    def _undo_to(self, name: str) -> int:
        """Undo what was done since a savepoint, but keep the counter, so that no later job gets an id that was undone.

        Returns the last number. Contract: C10.
        """
        execute = self._cursor.execute
        ((number,),) = execute(READ_COUNTER.text).fetchall()
        execute(f"ROLLBACK TO {name}")
        execute(SET_COUNTER.text, (number,))
        return int(number)

    def _alone(self, action: Callable[..., T], *args: Any) -> T:
        """Do something with the connection while no other thread uses it. A failure undoes the operation."""
        lock = self._lock
        if not lock.acquire(False):
            wait_for(lock, self._writer.file.busy_timeout)
        try:
            self._check()
            self._undo_operation()
            try:
                return action(*args)
            except BaseException as error:
                self._undo_operation()
                if isinstance(error, sqlite3.Error):
                    raise self._failure(error) from error
                raise
        finally:
            lock.release()

    def _undo_operation(self) -> None:
        """Undo an operation that failed now, or that was interrupted earlier."""
        if self._in_operation:
            # The interrupt may have come before the savepoint, or after its release, when the operation was complete.
            with suppress(sqlite3.Error):
                self._cursor.execute(f"ROLLBACK TO {_OPERATION}")
                self._cursor.execute(f"RELEASE {_OPERATION}")
            self._in_operation = False

    def _check(self) -> None:
        if os.getpid() != self._process:
            raise self._aborted("it belongs to the parent of this forked process")
        if self._is_broken or not self._in_transaction():
            raise self._lost()

    def _in_transaction(self) -> bool:
        try:
            return self._is_open and self._connection.in_transaction
        except sqlite3.ProgrammingError:
            # The user of ``tx.connection`` has closed it.
            return False

    def _failure(self, error: sqlite3.Error) -> RotaError:
        """Return the error to raise. SQLite ends the transaction by itself after some failures."""
        if not self._in_transaction() and not is_busy(error):
            self._is_broken = True
            return self._aborted(str(error))
        return translate(error, self._path)

    def _lost(self) -> RotaError:
        if self._is_broken:
            return self._aborted("an operation failed")
        return TransactionError(
            f"{self._path}: a statement of yours on tx.connection has ended this transaction, or closed it; leave that "
            "to the end of its block, or tx.rollback()"
        )

    def _aborted(self, why: str) -> TransactionAborted:
        return TransactionAborted(f"{self._path}: {why}, so the transaction is rolled back: run it again")

    # -- The end -------------------------------------------------------------------------------------------------------

    def commit(self, then: Callable[[], None]) -> None:
        """Commit, then call ``then``."""
        self._check()
        self._end(commit=True)
        then()

    def rollback(self) -> None:
        """Undo everything. Does nothing if the transaction has ended."""
        if os.getpid() == self._process:
            self._end(commit=False)

    def _end(self, *, commit: bool) -> None:
        # While this method runs, the lock counts as used because of this name; see ``interrupts``.
        lock = self._writer.lock
        if not self._is_open:
            return
        try:
            if commit:
                self._undo_operation()
                self._writer.commit(self._cursor)
            else:
                self._undo_all()
        finally:
            self._is_open = False
            self._writer.end_transaction(self._cursor, self._begun_at, is_lent=self._is_lent)
            lock.release()

    def _undo_all(self) -> None:
        """Roll back, and store the counter if it has moved."""
        cursor = self._cursor
        try:
            if self._connection.in_transaction and self._undo_to(_WHOLE) > self._first_number:
                cursor.execute("COMMIT")
        except sqlite3.Error:
            pass
        self._writer.roll_back(cursor)

    # -- Event loops ---------------------------------------------------------------------------------------------------

    def call_async(self, operation: Callable[..., T], *args: Any, **kwargs: Any) -> Awaitable[T]:
        """Run an operation of this transaction without blocking the event loop.

        A cancelled task waits for its end, because the next operation must not overtake it, and a commit must be known.
        """
        return self._calls.call_or_undo(partial(operation, **kwargs), lambda result: None, *args)

    def on_commit(self, action: Callable[[], None]) -> None:
        """Do nothing: the store knows when it commits."""


def begin(writer: Writer, now: Callable[[], int], calls: Calls) -> SqliteTransaction:
    """Begin a transaction, which has the lock of the writing connection until it ends."""
    lock = writer.lock
    writer.let_others_write()
    if not lock.acquire(False):
        wait_for(lock, writer.file.busy_timeout, writer.find_keeper)
    try:
        transaction = SqliteTransaction(writer, writer.begin(), now, calls)
        # If an interrupt keeps the transaction from its caller, nothing refers to it, and the lock counts as left.
        reference = weakref.ref(transaction)
        writer.find_transaction = lambda: _if_open(reference())
        return transaction
    except BaseException:
        lock.release()
        raise


def _if_open(transaction: SqliteTransaction | None) -> SqliteTransaction | None:
    return transaction if transaction is not None and transaction.is_open else None
