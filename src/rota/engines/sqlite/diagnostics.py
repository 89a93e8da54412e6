"""What ``rota doctor`` shows of a database file."""

from __future__ import annotations

import os
import sqlite3
import stat
from typing import Any

from rota.engines.sqlite.migrations import migrations, schema_version
from rota.engines.sqlite.opening import DatabaseFile

_SYNCHRONOUS = ("off", "normal", "full", "extra")


def has_wal_bug(version: tuple[int, ...]) -> bool:
    """Return whether two checkpoints at once can corrupt the log: 3.7.0 to 3.51.2, except 3.50.7 and 3.44.6."""
    if version < (3, 7, 0) or version >= (3, 51, 3):
        return False
    return not ((3, 50, 7) <= version < (3, 51, 0) or (3, 44, 6) <= version < (3, 45, 0))


def gather(connection: sqlite3.Connection, file: DatabaseFile, log_bytes: int) -> dict[str, Any]:
    """Return the facts. No other thread may use the connection meanwhile."""

    def pragma(name: str) -> Any:
        return connection.execute(f"PRAGMA {name}").fetchone()[0]

    # ``stat`` does not open the file, which only SQLite may do.
    mode = stat.S_IMODE(os.stat(file.path).st_mode)
    return {
        "engine": "sqlite",
        "path": file.path,
        "sqlite_version": sqlite3.sqlite_version,
        "wal_reset_bug": has_wal_bug(sqlite3.sqlite_version_info),
        "durability": file.durability,
        "journal_mode": pragma("journal_mode"),
        "synchronous": _SYNCHRONOUS[pragma("synchronous")],
        "file_mode": f"{mode:04o}",
        "readable_by_others": bool(mode & 0o077),
        "schema_version": schema_version(connection),
        "newest_schema_version": len(migrations()),
        "page_size": pragma("page_size"),
        "pages": pragma("page_count"),
        "free_pages": pragma("freelist_count"),
        "wal_bytes": log_bytes,
        "quick_check": [row[0] for row in connection.execute("PRAGMA quick_check")],
    }
