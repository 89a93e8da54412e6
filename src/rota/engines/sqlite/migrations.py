"""Creates the tables and brings them up to date."""

from __future__ import annotations

import re
import sqlite3
from functools import cache
from importlib.resources import files

from rota.errors import SchemaMismatch


@cache
def migrations() -> tuple[tuple[str, ...], ...]:
    """Return the statements of each schema file, ``001_what.sql`` and so on."""
    folder = files("rota.engines.sqlite").joinpath("schema")
    entries = sorted((entry for entry in folder.iterdir() if entry.name.endswith(".sql")), key=lambda entry: entry.name)
    return tuple([_split(entry.read_text(encoding="utf-8")) for entry in entries])


def _split(text: str) -> tuple[str, ...]:
    code = "\n".join(line for line in text.splitlines() if not line.lstrip().startswith("--"))
    return tuple(part.strip() for part in re.split(r";\s*$", code, flags=re.MULTILINE) if part.strip())


def schema_version(connection: sqlite3.Connection) -> int:
    """Return the version of the tables in the file, or 0 if there are none."""
    if not connection.execute("SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = 'rota_schema'").fetchone():
        return 0
    version: int = connection.execute("SELECT version FROM rota_schema").fetchone()[0]
    return version


def migrate(connection: sqlite3.Connection, path: str) -> None:
    """Bring the tables up to date. Several processes may do so at the same time."""
    if _is_up_to_date(connection, path):
        return
    connection.execute("BEGIN IMMEDIATE")
    try:
        # Another process may have been faster.
        if not _is_up_to_date(connection, path):
            for statements in migrations()[schema_version(connection) :]:
                for statement in statements:
                    connection.execute(statement)
            connection.execute("DELETE FROM rota_schema")
            connection.execute("INSERT INTO rota_schema VALUES (?)", (len(migrations()),))
        connection.execute("COMMIT")
    except BaseException:
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        raise


def _is_up_to_date(connection: sqlite3.Connection, path: str) -> bool:
    version, newest = schema_version(connection), len(migrations())
    if version > newest:
        raise SchemaMismatch(
            f"{path} has schema version {version}, but this version of Rota works with {newest}: upgrade Rota to the "
            "version that wrote the file (pip install --upgrade rota)"
        )
    return version == newest


def forget_statistics(connection: sqlite3.Connection) -> None:
    """Delete what ANALYZE has stored about the tables of Rota.

    In a store that was nearly empty then, SQLite would read whole tables after they have grown.
    """
    tables = connection.execute(
        "SELECT name FROM sqlite_master WHERE name IN ('sqlite_stat1', 'sqlite_stat4')"
    ).fetchall()
    about_rota = "tbl GLOB 'rota_*'"
    found = [name for (name,) in tables if connection.execute(f"SELECT 1 FROM {name} WHERE {about_rota}").fetchone()]
    for name in found:
        connection.execute(f"DELETE FROM {name} WHERE {about_rota}")
    if found:
        # This connection has read them already.
        connection.execute("ANALYZE sqlite_master")
