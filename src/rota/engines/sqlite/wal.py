"""Moves the write-ahead log back into the database, one process at a time.

SQLite 3.7.0 to 3.51.2 has a rare bug that can corrupt a database when two connections checkpoint at the same instant.
So there are no automatic checkpoints, and ``flock`` on ``<database>-lock`` guards those of Rota.

The size of the log file tells when a checkpoint is due. After a complete one, SQLite writes the log from its start
again, and the file keeps its size. So only a file that outgrows its earlier size has something to move.
"""

from __future__ import annotations

import os
import sqlite3
import stat
import time
from contextlib import suppress

from rota.core.clock import monotonic

try:
    import fcntl
except ImportError:  # Not a POSIX system.
    fcntl = None  # type: ignore[assignment]

# In bytes. A log of this size is moved: about a thousand pages, as SQLite does by default.
LIMIT = 4 << 20
# A larger log is also truncated. A smaller one is overwritten in place, which is cheaper than growing a file.
TRUNCATED = 16 << 20
# If readers or another checkpoint were in the way, the log grows by so much until the next try.
_LATER = 1 << 20


class Checkpointer:
    """Keeps the log of one database file small."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._log = path + "-wal"
        self._lock_path = path + "-lock"
        self._lock: int | None = None
        self._limit = LIMIT

    def check(self, connection: sqlite3.Connection) -> None:
        """Move the log if it has outgrown its limit. The connection must be outside a transaction."""
        size = self.log_size()
        if size <= self._limit:
            if size < self._limit and self._limit > LIMIT:
                # Another process has truncated it.
                self._limit = max(LIMIT, size)
            return
        if not self._acquire(0):
            self._limit = size + _LATER
            return
        try:
            mode = "TRUNCATE" if size > TRUNCATED else "PASSIVE"
            busy, frames, moved = connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchone()
            complete = not busy and frames == moved
            self._limit = max(LIMIT, self.log_size()) + (0 if complete else _LATER)
        except sqlite3.Error:
            # Nothing is lost, because the log has everything.
            self._limit = size + _LATER
        finally:
            self._release()

    def make_room(self, connection: sqlite3.Connection) -> bool:
        """Move the log because the disk is full. SQLite overwrites it then, so that jobs can still be claimed and end.

        Returns whether another try may succeed. The connection must be outside a transaction.
        """
        if not self._acquire(0):
            return False
        try:
            busy, frames, moved = connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
            return not busy and frames == moved
        except sqlite3.Error:
            # The database has no room for it.
            return False
        finally:
            self._release()

    def log_size(self) -> int:
        """Return the size of the log file in bytes, or 0 if there is none."""
        try:
            return os.stat(self._log).st_size
        except OSError:
            return 0

    def close(self, connection: sqlite3.Connection, timeout: float) -> None:
        """Close a connection under the lock, because the last connection of all moves the log."""
        is_locked = self._acquire(timeout)
        try:
            connection.close()
        finally:
            if is_locked:
                self._release()
            self.forget()

    def forget(self) -> None:
        """Close the lock file. In a forked child, the lock of the parent stays."""
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    def _acquire(self, timeout: float) -> bool:
        if fcntl is None:
            return True
        deadline = monotonic() + timeout
        while True:
            try:
                if self._lock is None:
                    self._lock = self._open_lock()
                fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return True
            except OSError:
                if monotonic() >= deadline:
                    return False
                time.sleep(0.005)

    def _open_lock(self) -> int:
        """Open the lock file with the rights of the database. Users who could not open it could never checkpoint."""
        lock = os.open(self._lock_path, os.O_CREAT | os.O_RDWR, 0o600)
        with suppress(OSError):
            rights = stat.S_IMODE(os.stat(self._path).st_mode) & 0o666
            # Only the owner of the file can change its rights.
            if stat.S_IMODE(os.fstat(lock).st_mode) != rights:
                os.fchmod(lock, rights)
        return lock

    def _release(self) -> None:
        if fcntl is not None and self._lock is not None:
            fcntl.flock(self._lock, fcntl.LOCK_UN)
