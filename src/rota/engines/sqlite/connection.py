"""The two connections of a process: one that writes, and one that reads beside it.

Every write is one short ``BEGIN IMMEDIATE`` transaction, and the clock is read after it began (C7).
"""

from __future__ import annotations

import sqlite3
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from rota.core.clock import monotonic
from rota.engines.base.interrupts import starving, wait_for
from rota.engines.base.statements import Steps
from rota.engines.sqlite.errors import is_busy, is_too_old, translate
from rota.engines.sqlite.opening import DatabaseFile, retry_while_busy
from rota.engines.sqlite.parameters import start
from rota.engines.sqlite.wal import Checkpointer
from rota.errors import EngineBusy, EngineFull, StoreClosed

T = TypeVar("T")

# The size of the log is checked after so many commits of this process.
_COMMITS_PER_CHECK = 8
# After a transaction, the next one waits for this share of its duration, but at most twice as long as other processes
# sleep between two tries. Otherwise they would find the database locked each time.
_PAUSE_SHARE, _LONGEST_PAUSE = 0.05, 0.01
# How long closing waits for an open transaction, or for the checkpoint of another process, in seconds.
_CLOSING_TIMEOUT = 5.0


def run_on(cursor: sqlite3.Cursor, steps: Steps[T]) -> T:
    """Run an operation like ``run_steps``, with fewer calls. A list of values stands for one execution for each."""
    execute, send = cursor.execute, steps.send
    reply: Any = None
    while True:
        try:
            (text, returns_rows, _), values = send(reply)
        except StopIteration as end:
            result: T = end.value
            return result
        if type(values) is list:
            reply = cursor.executemany(text, values).rowcount
        elif returns_rows:
            reply = execute(text, values).fetchall()
        else:
            reply = execute(text, values).rowcount


_leaked: list[tuple[sqlite3.Cursor, sqlite3.Connection]] = []


class Connection:
    """A connection that threads use in turns. It is opened when it is needed."""

    reading = False

    def __init__(self, file: DatabaseFile, url: str, now: Callable[[], int]) -> None:
        self.file = file
        self.closed = False
        """Whether operations raise ``StoreClosed``."""
        self._url = url
        self._now = now
        self._cursor: sqlite3.Cursor | None = None
        self.lock = threading.Lock()
        # Returns the open transaction that has the lock.
        self.find_transaction: Callable[[], object] = lambda: None
        self._is_forking = False

    def open(self) -> sqlite3.Cursor:
        """Open the connection. The caller has the lock."""
        if self.closed:
            raise StoreClosed(f"{self._url} is closed: open the store again")
        self._cursor = self.file.connect(reading=self.reading)
        self.file.opened(self.reading)
        return self._cursor

    def _begin(self, command: str) -> sqlite3.Cursor:
        """Begin a transaction. The caller has the lock."""
        self.file.check()
        cursor = self._cursor or self.open()
        try:
            try:
                cursor.execute(command)
            except sqlite3.Error as error:
                cursor = self._begin_again(command, cursor, error)
        except BaseException as error:
            self.roll_back(cursor)
            if isinstance(error, sqlite3.Error):
                raise translate(error, self.file.path) from error
            raise
        return cursor

    def _begin_again(self, command: str, cursor: sqlite3.Cursor, error: sqlite3.Error) -> sqlite3.Cursor:
        if cursor.connection.in_transaction:
            # An interrupted operation has left it.
            cursor.execute("ROLLBACK")
        elif not is_busy(error):
            raise error
        deadline = self.file.deadline()
        try:
            return retry_while_busy(lambda: cursor.execute(command), deadline)
        except sqlite3.Error as later:
            if not is_too_old(later):
                raise
        # A user of ``tx.connection`` has left a statement unfinished, which keeps the connection at an old snapshot.
        self.discard()
        fresh = self.open()
        return retry_while_busy(lambda: fresh.execute(command), deadline)

    def roll_back(self, cursor: sqlite3.Cursor) -> None:
        """Leave the connection usable. SQLite may have rolled back by itself."""
        try:
            if cursor.connection.in_transaction:
                cursor.execute("ROLLBACK")
        except sqlite3.Error:
            # Closing the connection releases its locks.
            self.discard()

    def discard(self) -> None:
        """Close a connection that is of no more use."""
        cursor, self._cursor = self._cursor, None
        if cursor is not None:
            self.file.closing(self.reading)
            with suppress(sqlite3.Error):
                cursor.connection.close()

    def find_keeper(self) -> object:
        """Return what keeps the lock between operations: an open transaction, or a fork."""
        return self if self._is_forking else self.find_transaction()

    def prepare_fork(self, timeout: float) -> bool:
        """Wait for running operations, and keep the lock. Returns ``False`` if they take too long."""
        lock = self.lock
        try:
            if not lock.acquire(False):
                wait_for(lock, timeout, self.find_keeper)
        except EngineBusy:
            return False
        self._is_forking = True
        return True

    def end_fork(self) -> None:
        """Let operations go on in the parent."""
        lock = self.lock
        self._is_forking = False
        lock.release()

    def close_when_free(self) -> None:
        """Wait for running operations and close the connection."""
        lock = self.lock
        try:
            if not lock.acquire(False):
                wait_for(lock, _CLOSING_TIMEOUT, self.find_keeper)
        except EngineBusy:
            # A transaction that stays open closes the connection when it ends.
            return
        try:
            self.close()
        finally:
            lock.release()

    def close(self) -> None:
        """Close the connection. The caller has the lock."""
        if self._cursor is None:
            return
        if self.file.can_close():
            self.file.closing(self.reading)
            self._close(self._cursor.connection)
            self._cursor = None
        else:
            # Another file has the path now, or the path of the log, and closing would harm that one.
            self.file.abandon()
            self.leak()

    def _close(self, connection: sqlite3.Connection) -> None:
        connection.close()

    def leak(self) -> bool:
        """Keep the connection open for ever, also while the interpreter ends. Returns whether there was one."""
        cursor, self._cursor = self._cursor, None
        if cursor is None:
            return False
        self.file.closing(self.reading)
        _leaked.append((cursor, cursor.connection))
        try:
            import ctypes
        except ImportError:
            return True
        for thing in _leaked[-1]:
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(thing))
        return True


class Reader(Connection):
    """Runs operations on a snapshot each, beside any writer."""

    reading = True

    def run(self, operation: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        """Run an operation that only reads, on a snapshot. The time is its first argument."""
        return self.use(lambda cursor: run_on(cursor, start(operation(self._now(), *args, **kwargs))))

    def use(self, action: Callable[[sqlite3.Cursor], T]) -> T:
        """Do something with the connection while no other thread uses it."""
        lock = self.lock
        if lock in starving or not lock.acquire(False):
            wait_for(lock, self.file.busy_timeout, self.find_keeper)
        try:
            cursor = self._begin("BEGIN")
            try:
                return action(cursor)
            except sqlite3.Error as error:
                raise translate(error, self.file.path) from error
            finally:
                self.roll_back(cursor)
        finally:
            lock.release()


class Writer(Connection):
    """Runs operations that write, each in a transaction of its own."""

    def __init__(self, file: DatabaseFile, url: str, now: Callable[[], int]) -> None:
        super().__init__(file, url, now)
        self.checkpointer = Checkpointer(file.path)
        self._commits = 0
        self._pause_until = 0.0

    def run(self, operation: Callable[..., Steps[T]], *args: Any, **kwargs: Any) -> T:
        """Run an operation in a transaction of its own. The time is its first argument."""
        lock = self.lock
        if lock in starving or not lock.acquire(False):
            wait_for(lock, self.file.busy_timeout, self.find_keeper)
        try:
            try:
                return self._run(operation, args, kwargs)
            except EngineFull:
                if self._cursor is None or not self.checkpointer.make_room(self._cursor.connection):
                    raise
            return self._run(operation, args, kwargs)
        finally:
            lock.release()

    def _run(self, operation: Callable[..., Steps[T]], args: tuple[Any, ...], kwargs: dict[str, Any]) -> T:
        cursor = self.begin()
        try:
            result = run_on(cursor, start(operation(self._now(), *args, **kwargs)))
        except BaseException as error:
            self.roll_back(cursor)
            if isinstance(error, sqlite3.Error):
                raise translate(error, self.file.path) from error
            raise
        self.commit(cursor)
        return result

    def _close(self, connection: sqlite3.Connection) -> None:
        self.checkpointer.close(connection, _CLOSING_TIMEOUT)

    def begin(self) -> sqlite3.Cursor:
        """Begin a transaction. The caller has the lock."""
        return self._begin("BEGIN IMMEDIATE")

    def commit(self, cursor: sqlite3.Cursor) -> None:
        """Commit, and now and then move the log."""
        try:
            cursor.execute("COMMIT")
        except sqlite3.Error as error:
            self.roll_back(cursor)
            raise translate(error, self.file.path, committing=True) from error
        self._commits += 1
        if not self._commits % _COMMITS_PER_CHECK:
            self.checkpointer.check(cursor.connection)

    # -- Transactions that stay open -----------------------------------------------------------------------------------

    def let_others_write(self) -> None:
        """Wait a moment after the last transaction, so that transactions in a row do not shut others out."""
        pause = self._pause_until - monotonic()
        if pause > 0:
            time.sleep(pause)

    def end_transaction(self, cursor: sqlite3.Cursor, begun_at: float, *, is_lent: bool) -> None:
        """Make the connection usable again. ``is_lent``: the user had it."""
        # An interrupted commit may not have begun.
        self.roll_back(cursor)
        now = monotonic()
        self._pause_until = now + min((now - begun_at) * _PAUSE_SHARE, _LONGEST_PAUSE)
        if cursor is not self._cursor:
            return
        if is_lent and not _reset(cursor):
            self.discard()
        if self.closed:
            self.close()

    def foreign_version(self) -> int | None:
        """Return a number that changes when another connection commits, or ``None`` if this process is writing."""
        lock = self.lock
        if not lock.acquire(False):
            return None
        try:
            if self._cursor is None:
                return None
            version: int = self._cursor.execute("PRAGMA data_version").fetchone()[0]
            return version
        except sqlite3.Error:
            return None
        finally:
            lock.release()


def _reset(cursor: sqlite3.Cursor) -> bool:
    """Undo what a user has set on a connection. Returns whether it can be used again."""
    try:
        connection = cursor.connection
        connection.row_factory = None
        connection.text_factory = str
        if connection.isolation_level is not None:
            connection.isolation_level = None
        connection.set_authorizer(None)
        connection.set_progress_handler(None, 0)
        connection.set_trace_callback(None)
        # This fails if the user has left a statement that writes. Nothing can be committed until it ends.
        cursor.execute("SAVEPOINT rota_probe")
        cursor.execute("RELEASE rota_probe")
        # Resetting these would make SQLite prepare all statements again.
        ((reads_only,),) = cursor.execute("PRAGMA query_only").fetchall()
        ((mode,),) = cursor.execute("PRAGMA locking_mode").fetchall()
        return not reads_only and mode == "normal"
    except sqlite3.Error:
        return False
