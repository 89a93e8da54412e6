"""Store transactions, which reserve the engine's writer connection until they end."""

import os
import sqlite3
import time
import weakref
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, cast

from rota.engines.base.threads import AsyncThreadPool
from rota.engines.protocol import QueueEngine
from rota.engines.sqlite import channels
from rota.engines.sqlite.connection import MAX_RETRY_DELAY, Connection
from rota.engines.sqlite.database import Database, DatabaseRunner
from rota.engines.sqlite.errors import translate
from rota.engines.sqlite.gil import SlowWriteGuard
from rota.engines.sqlite.queue import SqliteQueue
from rota.engines.sqlite.schedules import SqliteSchedules
from rota.errors import RotaError, TransactionAborted, TransactionError
from rota.utils import forks
from rota.utils.clock import monotonic

# Other writers poll for the lock, so back-to-back transactions would starve them. Each transaction therefore delays
# the next by this fraction of its duration.
COOLDOWN_RATIO = 0.05
MAX_COOLDOWN = 2 * MAX_RETRY_DELAY


class BaseTransaction(DatabaseRunner, ABC):
    """A `DatabaseRunner` whose operations join one transaction."""

    @abstractmethod
    def write[*Ts, T](self, operation: Callable[[Database, *Ts], T], *args: *Ts) -> T:
        """Run an operation in a savepoint, so that a failure leaves the transaction unchanged."""

    def read[*Ts, T](self, operation: Callable[[Database, *Ts], T], *args: *Ts) -> T:
        return self.write(operation, *args)

    def queue(self, queue: QueueEngine) -> SqliteQueue:
        return cast(SqliteQueue, queue).bind(self)

    @property
    def schedules(self) -> SqliteSchedules:
        return SqliteSchedules(self)

    def notify(self, channel: str, payload: str | None) -> None:
        self.write(channels.notify, channel, payload)


def begin(writer: Connection, thread: AsyncThreadPool) -> SqliteTransaction:
    """Wait for the write lock and begin a transaction. Its async calls run in `thread`."""

    def start() -> SqliteTransaction:
        try:
            return SqliteTransaction(writer, thread)
        except BaseException as error:
            writer.rollback()
            writer.release()
            if isinstance(error, sqlite3.Error):
                raise translate(error, writer.file.path) from error
            raise

    forks.check()
    if (cooldown := writer.next_transaction_at - monotonic()) > 0:
        time.sleep(cooldown)
    return writer.when_free(writer.file.busy_timeout, start, is_write=True)


class _CommitGuard:
    """Refuses the application's commits: `commit()`, `with connection`, `executescript()` and SQL text alike."""

    def __init__(self, transaction: object) -> None:
        self.is_active = True
        self.has_refused = False
        # A dropped transaction leaves this authorizer on the connection, which other writes then use.
        self._transaction = weakref.ref(transaction)

    def authorize(self, action: int, argument: str | None, *_: object) -> int:
        is_commit = action == sqlite3.SQLITE_TRANSACTION and argument == "COMMIT"
        if is_commit and self.is_active and self._transaction() is not None:
            self.has_refused = True
            return sqlite3.SQLITE_DENY
        return sqlite3.SQLITE_OK


class SqliteTransaction(BaseTransaction):
    """Implements `EngineTransaction` on the engine's writer connection."""

    def __init__(self, writer: Connection, thread: AsyncThreadPool) -> None:
        self._writer = writer
        self._thread = thread
        self._cursor = writer.begin()
        self._cursor.execute("SAVEPOINT rota_transaction")
        self._pid = os.getpid()
        self._started_at = monotonic()
        self._guard = SlowWriteGuard(self._started_at)
        self._is_open = True
        self._is_aborted = False
        self._has_partial_operation = False
        self._is_connection_exposed = False
        self._commit_guard = _CommitGuard(self)
        writer.reserve(self)

    @property
    def connection(self) -> sqlite3.Connection:
        """The driver's connection, for the application's own statements."""
        if not self._is_connection_exposed:
            self._is_connection_exposed = True
            self._cursor.connection.set_authorizer(self._commit_guard.authorize)
        return self._cursor.connection

    @property
    def has_early_commit(self) -> bool:
        """Whether the application has tried to commit through `connection`."""
        return self._commit_guard.has_refused

    def write[*Ts, T](self, operation: Callable[[Database, *Ts], T], *args: *Ts) -> T:
        def run() -> T:
            self._has_partial_operation = True
            self._cursor.execute("SAVEPOINT rota_operation")
            result = operation(Database(self._cursor, self._writer.now(), self._guard), *args)
            self._cursor.execute("RELEASE rota_operation")
            self._has_partial_operation = False
            return result

        return self._call(run)

    def savepoint(self, name: str) -> None:
        self._call(lambda: self._cursor.execute(f"SAVEPOINT {name}"))

    def release(self, name: str) -> None:
        self._call(lambda: self._cursor.execute(f"RELEASE {name}"))

    def rollback_to(self, name: str) -> None:
        try:
            self._call(lambda: self._rollback_keeping_ids(name))
            self.release(name)
        except RotaError:
            # Do not mask the exception that caused the rollback. The commit will fail instead.
            self._is_aborted = True

    def commit(self, on_success: Callable[[], None]) -> None:
        self._call(self._commit)
        on_success()

    def rollback(self) -> None:
        if self._is_open and os.getpid() == self._pid:
            self._writer.mutex.run(self._lock_timeout, self._rollback)

    def call_async[T](self, operation: Callable[..., T], *args: Any, **kwargs: Any) -> Awaitable[T]:
        # Shielded, so that a cancelled task still learns whether its commit succeeded.
        return self._thread.run_shielded(partial(operation, *args, **kwargs))

    @property
    def _lock_timeout(self) -> float:
        # Waiting writers hold the mutex briefly, which must not fail a transaction with a tiny `busy_timeout`.
        return max(self._writer.file.busy_timeout, 5.0)

    def _call[T](self, action: Callable[[], T]) -> T:
        if os.getpid() != self._pid:
            raise self._aborted("it belongs to the parent of this forked process")
        return self._writer.mutex.run(self._lock_timeout, self._call_locked, action)

    def _call_locked[T](self, action: Callable[[], T]) -> T:
        if self._is_aborted:
            raise self._aborted("an earlier operation failed")
        if not self._in_transaction():
            raise TransactionError(
                f"{self._writer.file.path}: the transaction was ended through tx.connection, so its earlier writes may "
                "be committed, and a retry would repeat them: change the code so that only the with block or "
                "tx.rollback() ends it",
                permanent=True,
            )
        self._undo_partial_operation()
        try:
            with self._guard:
                self._guard.check()
                return action()
        except sqlite3.Error as error:
            if self._in_transaction():
                raise translate(error, self._writer.file.path) from error
            # SQLite rolls back by itself after some errors, such as a full disk.
            self._is_aborted = True
            raise self._aborted(str(error)) from error
        finally:
            self._undo_partial_operation()

    def _undo_partial_operation(self) -> None:
        if self._has_partial_operation:
            # The savepoint does not exist if an interrupt came just before or after the operation.
            with suppress(sqlite3.Error):
                self._cursor.execute("ROLLBACK TO rota_operation")
                self._cursor.execute("RELEASE rota_operation")
            self._has_partial_operation = False

    def _rollback_keeping_ids(self, savepoint: str) -> None:
        """Roll back everything but the ID sequence, since the application has already seen those IDs."""
        db = Database(self._cursor, self._writer.now(), self._guard)
        last_id = db.last_id()
        db.execute(f"ROLLBACK TO {savepoint}")
        db.set_last_id(last_id)

    def _commit(self) -> None:
        self._commit_guard.is_active = False
        try:
            self._writer.commit(self._cursor)
        finally:
            self._rollback()  # A violated foreign key leaves the transaction open.

    def _rollback(self) -> None:
        self._commit_guard.is_active = False
        try:
            if self._in_transaction():
                with suppress(sqlite3.Error), self._guard:
                    self._rollback_keeping_ids("rota_transaction")
                    self._cursor.execute("COMMIT")
        finally:
            self._end()

    def _end(self) -> None:
        if not self._is_open:
            return
        self._writer.rollback()
        if self._is_connection_exposed and not _reset(self._cursor.connection):
            self._writer.disconnect()
        now = monotonic()
        self._writer.next_transaction_at = now + min((now - self._started_at) * COOLDOWN_RATIO, MAX_COOLDOWN)
        self._is_open = False
        self._writer.release()

    def _in_transaction(self) -> bool:
        try:
            return self._is_open and self._cursor.connection.in_transaction
        except sqlite3.ProgrammingError:  # The application closed `tx.connection`.
            return False

    def _aborted(self, reason: str) -> TransactionAborted:
        return TransactionAborted(
            f"{self._writer.file.path}: {reason}, so the transaction is rolled back: run it again"
        )


def _reset(connection: sqlite3.Connection) -> bool:
    """Undo the application's changes to the connection's settings, and return whether it can be reused."""
    try:
        connection.row_factory = None
        connection.text_factory = str
        connection.isolation_level = None
        connection.set_authorizer(None)
        connection.set_progress_handler(None, 0)
        connection.set_trace_callback(None)
        # Fails if the application left a write statement unfinished, which would block every later commit.
        connection.execute("SAVEPOINT rota_probe")
        connection.execute("RELEASE rota_probe")
        (is_read_only,) = connection.execute("PRAGMA query_only").fetchone()
        (locking_mode,) = connection.execute("PRAGMA locking_mode").fetchone()
    except sqlite3.Error:
        return False
    return not is_read_only and locking_mode == "normal"
