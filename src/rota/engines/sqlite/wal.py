"""WAL checkpoints, run by one process at a time.

In most SQLite versions before 3.51.3, concurrent checkpoints can corrupt a database (the "WAL-reset bug", see
https://sqlite.org/wal.html). Rota therefore disables automatic checkpoints and runs its own under a file lock.
"""

import errno
import logging
import os
import sqlite3
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from typing import BinaryIO

from rota.engines.sqlite.errors import TRANSIENT_ERRNOS
from rota.utils.clock import monotonic

logger = logging.getLogger("rota")

MIB = 2**20
CHECKPOINT_BYTES = 4 * MIB  # SQLite's default of 1,000 pages.
TRUNCATE_BYTES = 16 * MIB  # Smaller WALs keep their size, because overwriting is faster than appending.
RETRY_BYTES = MIB
COMMITS_PER_CHECK = 8
LOCK_POLL_INTERVAL = 0.005


class Checkpointer:
    """Keeps the WAL of one database small.

    SQLite reuses a checkpointed WAL from its start, so the next checkpoint is due when the file grows again.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._threshold = CHECKPOINT_BYTES
        self._commits = 0

    def after_commit(self, connection: sqlite3.Connection) -> None:
        """Run a checkpoint if one is due."""
        self._commits += 1
        if self._commits % COMMITS_PER_CHECK:
            return
        size = wal_size(self._path)
        if size > self._threshold:
            is_complete = self.checkpoint(connection, "TRUNCATE" if size > TRUNCATE_BYTES else "PASSIVE")
            self._threshold = max(CHECKPOINT_BYTES, wal_size(self._path)) + (0 if is_complete else RETRY_BYTES)
        elif size < self._threshold - RETRY_BYTES:  # Another process truncated it.
            self._threshold = max(CHECKPOINT_BYTES, size)

    def checkpoint(self, connection: sqlite3.Connection, mode: str = "PASSIVE") -> bool:
        """Copy the WAL into the database, and return whether all of it was copied. Failure loses nothing."""
        with checkpoint_lock(self._path, timeout=0) as is_locked, suppress(sqlite3.Error):
            if is_locked:
                is_blocked, frames, copied = connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchone()
                return not is_blocked and frames == copied
        return False


def wal_size(path: str) -> int:
    """Return the size of a database's WAL in bytes, or 0 if it has none."""
    try:
        return os.path.getsize(f"{path}-wal")
    except OSError:
        return 0


def has_wal_reset_bug(version: tuple[int, ...]) -> bool:
    """Return whether a SQLite version lacks the fix, which was backported to 3.50.7 and 3.44.6."""
    return not (version >= (3, 51, 3) or (3, 50, 7) <= version < (3, 51) or (3, 44, 6) <= version < (3, 45))


@contextmanager
def checkpoint_lock(path: str, timeout: float) -> Iterator[bool]:
    """Try to lock `<path>-lock` for up to `timeout` seconds, and yield whether that succeeded."""
    deadline = monotonic() + timeout
    is_locked = False
    with ExitStack() as stack:
        with suppress(OSError):
            mode = os.stat(path).st_mode & 0o666
            try:
                lock_file = stack.enter_context(open(f"{path}-lock", "ab", buffering=0))
            except OSError as error:
                if error.errno not in (None, errno.ENOENT, *TRANSIENT_ERRNOS):
                    _warn_once(path, error.strerror)
                raise
            # Every user of the database must be able to checkpoint it.
            with suppress(OSError):
                os.chmod(lock_file.name, mode)
            while not (is_locked := _try_lock(lock_file)) and monotonic() < deadline:
                time.sleep(LOCK_POLL_INTERVAL)
        yield is_locked


@cache
def _warn_once(path: str, reason: str | None) -> None:
    logger.warning(
        "Cannot open %s-lock (%s), so this process runs no checkpoints, and the write-ahead log can grow without "
        "limit: give that file the same owner and permissions as the database",
        path,
        reason,
    )


def _try_lock(file: BinaryIO) -> bool:
    """Lock a file until it is closed. Return False if it is already locked."""
    try:
        if sys.platform == "win32":
            import msvcrt

            msvcrt.locking(file.fileno(), msvcrt.LK_NBLCK, 1)
        else:
            import fcntl

            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except ImportError:
        return True  # WebAssembly has neither file locks nor other processes.
    except OSError:
        return False
    return True
