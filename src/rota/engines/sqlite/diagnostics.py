"""Health information for `rota doctor`."""

import os
import sqlite3
import stat
import sys
from typing import Any

from rota.engines.sqlite import migrations, wal
from rota.engines.sqlite.database import Database
from rota.engines.sqlite.file import DatabaseFile, wal_size

SYNCHRONOUS_LEVELS = ("off", "normal", "full", "extra")


def collect(db: Database, file: DatabaseFile) -> dict[str, Any]:
    """Describe the file and its settings. The integrity check reads the whole database."""
    mode = stat.S_IMODE(os.stat(file.path).st_mode)
    return {
        "engine": "sqlite",
        "path": file.path,
        "sqlite_version": sqlite3.sqlite_version,
        "wal_reset_bug": wal.has_wal_reset_bug(sqlite3.sqlite_version_info),
        "durability": file.durability,
        "journal_mode": db.scalar("PRAGMA journal_mode"),
        "synchronous": SYNCHRONOUS_LEVELS[db.scalar("PRAGMA synchronous")],
        "fullfsync": bool(db.scalar("PRAGMA fullfsync")),
        "file_mode": f"{mode:04o}",
        # Recent jobs are in the WAL, which keeps the mode that the database had when it was opened.
        "readable_by_others": any(_is_exposed(file.path + suffix) for suffix in ("", "-wal", "-shm")),
        "schema_version": file.schema_version,
        "newest_schema_version": len(migrations.load_migrations()),
        "page_size": db.scalar("PRAGMA page_size"),
        "pages": db.scalar("PRAGMA page_count"),
        "free_pages": db.scalar("PRAGMA freelist_count"),
        "wal_bytes": wal_size(file.path),
        "quick_check": db.column("PRAGMA quick_check"),
    }


def _is_exposed(path: str) -> bool:
    # Windows uses ACLs, so its mode bits mean nothing.
    return sys.platform != "win32" and os.path.exists(path) and bool(os.stat(path).st_mode & 0o077)
