"""WAL checkpoints that avoid SQLite's WAL-reset bug (https://sqlite.org/wal.html).

Once the whole WAL has been copied into the database, the next writer resets it and writes from its start. In most
versions before 3.51.3, a checkpoint that begins at that instant can miss the reset, and mark frames of the new WAL as
copied. Those commits are lost. One checkpoint and one writer are enough, so a lock between checkpoints would not help.

Rota therefore disables automatic checkpoints, and holds a read transaction on a second connection during its own. That
reader blocks no writer, but it stops one side of the race:

- If some frames were not yet copied when it began, it reads from the WAL, and so keeps writers from resetting it.
- Otherwise it reads from the database file alone, and so keeps the checkpoint from copying anything.

The checkpoint that SQLite runs when the last connection closes is safe, because it locks out all writers.
"""

import sqlite3
from contextlib import closing, suppress

from rota.engines.sqlite.file import DatabaseFile, wal_size

MIB = 2**20
CHECKPOINT_BYTES = 4 * MIB  # SQLite's default of 1,000 pages.
TRUNCATE_BYTES = 16 * MIB  # Smaller WALs keep their size, because overwriting is faster than appending.
RETRY_BYTES = MIB
COMMITS_PER_CHECK = 8


class Checkpointer:
    """Keeps the WAL of one database small.

    SQLite reuses a checkpointed WAL from its start, so the next checkpoint is due when the file grows again.
    """

    def __init__(self, file: DatabaseFile) -> None:
        self._file = file
        self._threshold = CHECKPOINT_BYTES
        self._commits = 0

    def after_commit(self, connection: sqlite3.Connection) -> None:
        """Run a checkpoint if one is due."""
        self._commits += 1
        if self._commits % COMMITS_PER_CHECK:
            return
        size = wal_size(self._file.path)
        if size > self._threshold:
            if size > TRUNCATE_BYTES:
                # The first attempt's reader is in the way of truncation. With all frames copied, the second's is not.
                is_complete = self.checkpoint(connection, "TRUNCATE") or self.checkpoint(connection, "TRUNCATE")
            else:
                is_complete = self.checkpoint(connection)
            self._threshold = max(CHECKPOINT_BYTES, wal_size(self._file.path)) + (0 if is_complete else RETRY_BYTES)
        elif size < self._threshold - RETRY_BYTES:  # Another process truncated it.
            self._threshold = max(CHECKPOINT_BYTES, size)

    def checkpoint(self, connection: sqlite3.Connection, mode: str = "PASSIVE") -> bool:
        """Copy the WAL into the database, and return whether all of it was copied. Failure loses nothing."""
        with suppress(sqlite3.Error), closing(self._file.open("ro")) as reader:
            reader.executescript("BEGIN; PRAGMA schema_version")
            is_blocked, frames, copied = connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchone()
            return not is_blocked and frames == copied
        return False


def has_wal_reset_bug(version: tuple[int, ...]) -> bool:
    """Return whether a SQLite version lacks the fix, which was backported to 3.50.7 and 3.44.6."""
    return not (version >= (3, 51, 3) or (3, 50, 7) <= version < (3, 51) or (3, 44, 6) <= version < (3, 45))
