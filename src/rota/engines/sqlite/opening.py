"""The database file and the connections to it.

DANGER: closing any descriptor of the database file drops every lock that this process has on it, so only SQLite opens
the file. And a process must not use a file if it inherited a connection to it over a fork: see ``forks``.
"""

from __future__ import annotations

import os
import random
import sqlite3
import threading
import time
from collections.abc import Callable
from contextlib import closing
from typing import Literal, TypeVar
from urllib.parse import quote

from rota.core import forks
from rota.core.clock import monotonic
from rota.engines.base.interrupts import wait_for
from rota.engines.sqlite.errors import cannot_create, is_busy, is_too_old, translate
from rota.engines.sqlite.migrations import forget_statistics, migrate, schema_version
from rota.errors import EngineBusy, EngineUnavailable

T = TypeVar("T")
FileId = tuple[int, int]
"""The device and the number of a file."""

# The first version with RETURNING.
OLDEST = (3, 35, 0)

# The pause between two tries for a lock of another process, in seconds. It doubles, with jitter.
_FIRST_PAUSE, _LONGEST_PAUSE = 0.0002, 0.005
# The file is checked at most so often, in seconds. Commits that wait for the disk take much longer than a check, so
# there is one before each of them.
_CHECK_EVERY = {"full": 0.0, "normal": 0.25}

# No other thread may connect between the creation of a file and the first SQLite connection to it, because closing the
# descriptor that created the file would drop the locks of that connection.
_creating = threading.Lock()
# Files to which this process has inherited a connection.
_inherited: set[str] = set()
# Files to which this process has a connection that it can neither use nor close. SQLite would share its memory of the
# log with new ones.
_abandoned: set[FileId | None] = set()


def _after_fork() -> None:
    global _creating
    _creating = threading.Lock()


forks.in_child(_after_fork)


def refuse_inherited(path: str) -> None:
    """Refuse a file in a forked process that has inherited a connection to it."""
    _inherited.add(path)


def retry_while_busy(attempt: Callable[[], T], deadline: float) -> T:
    """Repeat an attempt while another process has the lock, until ``monotonic()`` reaches the deadline."""
    pause = _FIRST_PAUSE
    while True:
        try:
            return attempt()
        except sqlite3.Error as error:
            remaining = deadline - monotonic()
            if remaining <= 0 or not is_busy(error) or is_too_old(error):
                raise
            time.sleep(min(pause * random.uniform(0.5, 1.0), remaining))
            pause = min(pause * 2, _LONGEST_PAUSE)


class DatabaseFile:
    """One database file, and how to connect to it."""

    def __init__(self, path: str, durability: Literal["full", "normal"], busy_timeout: float, *, create: bool) -> None:
        if sqlite3.sqlite_version_info < OLDEST:
            oldest = ".".join(map(str, OLDEST))
            raise EngineUnavailable(
                f"SQLite {sqlite3.sqlite_version} is too old: Rota needs {oldest} or newer", lasting=True
            )
        self.path = os.path.realpath(path)
        self._log_path = self.path + "-wal"
        self.durability = durability
        self.busy_timeout = busy_timeout
        self._create = create
        self._check_at = 0.0
        # When the file was last changed, as far as the last check has seen.
        self._changed_at = 0
        # The write-ahead log of the open connections, and which of the two are open.
        self._log: FileId | None = None
        self._open: set[bool] = set()
        _create_file(self.path, create, busy_timeout)
        self.identity = identify(self.path)

    def deadline(self) -> float:
        """Return until when a call that begins now waits for other writers."""
        return monotonic() + self.busy_timeout

    def opened(self, reading: bool) -> None:
        """Note that a connection is open. As long as one is, the log stays the same file."""
        self._log = identify(self._log_path)
        self._open.add(reading)

    def closing(self, reading: bool) -> None:
        """Note that a connection will be closed. SQLite deletes the log with the last one."""
        self._open.discard(reading)
        if not self._open:
            self._log = None

    def check(self) -> None:
        """Raise ``EngineUnavailable`` if the file or its log was replaced. What is written to them would be lost."""
        now = monotonic()
        if now < self._check_at:
            return
        found, log = _look_at(self.path), self._log
        if found is None or _id_of(found) != self.identity or (log is not None and identify(self._log_path) != log):
            raise EngineUnavailable(
                f"{self.path} or its log was deleted or replaced while it was open, so nothing was changed: start this "
                "program again, or let it close the store and open it again",
                lasting=True,
            )
        self._changed_at = found.st_mtime_ns
        self._check_at = now + _CHECK_EVERY[self.durability]

    def can_close(self) -> bool:
        """Return whether closing a connection harms no other file.

        SQLite moves its log into the file that it has opened, and then deletes what has the path of the log.
        """
        found, log = _look_at(self.path), self._log
        if found is None or _id_of(found) != self.identity:
            return False
        present = identify(self._log_path)
        if log is None or present == log:
            return True
        # If only the log was deleted, closing saves what is in it. But a backup may have been copied over the file.
        return present is None and found.st_mtime_ns == self._changed_at

    def abandon(self) -> None:
        """Note that a connection cannot be closed."""
        _abandoned.add(self.identity)

    def connect(self, *, reading: bool = False) -> sqlite3.Cursor:
        """Return a new connection to an existing file, with its tables up to date. Raises only errors of Rota."""
        if self.identity in _abandoned:
            raise EngineUnavailable(
                f"{self.path} or its log was replaced while this process had it open, so this process cannot use it "
                "any more: start the program again",
                lasting=True,
            )
        if self.path in _inherited:
            raise EngineUnavailable(
                f"{self.path} was in use when this process was forked, in the middle of a call or not by Python's own "
                "fork, so this process cannot use it: open the store after the fork, or fork while no call is running",
                lasting=True,
            )
        try:
            connection = self._connect()
            try:
                deadline = self.deadline()
                if not self._create and not retry_while_busy(lambda: schema_version(connection), deadline):
                    raise EngineUnavailable(
                        f"{self.path} has no tables of Rota: the first command that stores something creates them"
                    )
                retry_while_busy(lambda: self._set_up(connection, reading), deadline)
                if not reading:
                    retry_while_busy(lambda: migrate(connection, self.path), deadline)
                    retry_while_busy(lambda: forget_statistics(connection), deadline)
            except BaseException:
                connection.close()
                raise
        except sqlite3.Error as error:
            if is_busy(error) and self._is_new():
                raise EngineBusy(
                    f"{self.path} has no tables of Rota yet, and another connection writes to it, so they cannot be "
                    "created: if that is your own transaction, open the store before it begins"
                ) from error
            raise translate(error, self.path) from error
        return connection.cursor()

    def _is_new(self) -> bool:
        """Return whether the file can be read and has no tables of Rota."""
        try:
            with closing(self._connect()) as connection:
                return not schema_version(connection)
        except sqlite3.Error:
            return False

    def _connect(self) -> sqlite3.Connection:
        lock = _creating
        if not lock.acquire(False):
            wait_for(lock, self.busy_timeout)
        try:
            return sqlite3.connect(
                f"file:{quote(os.fsencode(self.path))}?mode=rw",
                uri=True,
                timeout=0,
                isolation_level=None,
                check_same_thread=False,
                cached_statements=256,
            )
        finally:
            lock.release()

    def _set_up(self, connection: sqlite3.Connection, reading: bool) -> None:
        execute = connection.execute
        if execute("PRAGMA journal_mode").fetchone()[0] != "wal":
            mode = execute("PRAGMA journal_mode = WAL").fetchone()[0]
            if mode != "wal":
                raise EngineUnavailable(
                    f"{self.path}: SQLite cannot keep a write-ahead log here, its journal mode stays {mode!r}",
                    lasting=True,
                )
        execute(f"PRAGMA synchronous = {self.durability}")
        # One process at a time moves the log; see checkpointing.py.
        execute("PRAGMA wal_autocheckpoint = 0")
        execute("PRAGMA cache_size = -16000")
        execute("PRAGMA temp_store = MEMORY")
        execute("PRAGMA secure_delete = OFF")
        if reading:
            execute("PRAGMA query_only = ON")


def identify(path: str) -> FileId | None:
    """Return which file has this path now, or ``None``."""
    found = _look_at(path)
    return None if found is None else _id_of(found)


def _look_at(path: str) -> os.stat_result | None:
    try:
        return os.stat(path)
    except OSError:
        return None


def _id_of(found: os.stat_result) -> FileId:
    return found.st_dev, found.st_ino


def _create_file(path: str, create: bool, busy_timeout: float) -> None:
    """Create the file for its owner only, unless it exists."""
    if os.path.isdir(path):
        raise EngineUnavailable(f"{path} is a folder: give the path of a file in it", lasting=True)
    if os.path.exists(path):
        return
    if not create:
        message = f"{path} does not exist: the first command that stores something creates it"
        raise EngineUnavailable(message) from FileNotFoundError(path)
    folder = os.path.dirname(path)
    if not os.path.isdir(folder):
        raise EngineUnavailable(
            f"the folder {folder} does not exist: create it, or give another path than {path}", lasting=True
        )
    lock = _creating
    if not lock.acquire(False):
        wait_for(lock, busy_timeout)
    try:
        os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_RDWR, 0o600))
    except FileExistsError:
        # Another process was faster, and its file is as good.
        pass
    except OSError as error:
        raise cannot_create(error, path) from error
    finally:
        lock.release()
