"""The SQLite engine: one database file, shared by any number of threads and processes.

Start with `sql/001_initial.sql` for the data model, then follow a job through `enqueue`, `claim` and `settle`.
Operations are plain functions that take a `Database`, and `connection` wraps each call in a transaction.
"""

from collections.abc import Callable

from rota.engines.sqlite.engine import SqliteEngine
from rota.engines.sqlite.file import DatabaseFile, Durability

__all__ = ["SqliteEngine", "open_sqlite"]


def open_sqlite(
    path: str,
    *,
    url: str,
    now: Callable[[], int],
    durability: Durability = "full",
    busy_timeout: float = 5.0,
    create: bool = True,
) -> SqliteEngine:
    """Open a database file and apply any pending migrations.

    Args:
        path: Path of the file. Its directory must exist.
        url: The store's URL, for display.
        now: Returns the current time in microseconds since the Unix epoch.
        durability: `"full"` syncs every commit to disk. With `"normal"`, a power failure can lose the latest commits.
        busy_timeout: Maximum time to wait for other writers, in seconds.
        create: Whether to create a missing file and missing tables.

    Returns:
        The open engine.

    Raises:
        EngineUnavailable: If the file cannot be opened or created, or the SQLite library is too old.
        EngineBusy: If another writer blocks the migrations for longer than `busy_timeout`.
        SchemaMismatch: If an incompatible version of Rota wrote the file.
    """
    return SqliteEngine(DatabaseFile(path, durability, busy_timeout, create=create), url=url, now=now)
