"""Creates the schema and brings it up to date.

``schema/NNN_*.sql`` has tables and indexes. The highest number is the version of the schema. A file is never edited
after a release, because databases have run it.

``functions/*.sql`` has the current text of every function, in the order of the names of the files. Each migration
applies all of them again. A release that changes only functions adds a file to ``schema`` that says so, because
processes find out by the version whether the functions fit them.

Processes of earlier releases go on working with a newer schema, unless ``COMPATIBLE_FROM`` says that they cannot. So a
function whose parameters or result change gets another name, and the old one stays for a while.
"""

from __future__ import annotations

import re
import shlex
from functools import cache
from hashlib import blake2b
from importlib.resources import files
from typing import Any, NamedTuple

import psycopg

from rota.core import rules
from rota.engines.postgres.errors import PostgresErrors
from rota.errors import EngineUnavailable, SchemaMismatch

# The oldest version of the schema whose processes can work with the newest one.
COMPATIBLE_FROM = 1

# One migration at a time in each database. The lock ends with the transaction, so it works behind poolers, too.
_LOCK = f"SELECT pg_advisory_xact_lock({int.from_bytes(b'rota', 'big')}, 1);\n"
_CREATE_META = """\
CREATE SCHEMA IF NOT EXISTS {schema};
CREATE TABLE {schema}.meta (
    one smallint PRIMARY KEY CHECK (one = 1),
    schema_version integer NOT NULL,
    functions text NOT NULL,
    compatible_from integer NOT NULL,
    migrated_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    server_started timestamptz NOT NULL DEFAULT pg_postmaster_start_time(),
    -- The file that has this table. It is another one after a dump was restored.
    table_file oid NOT NULL
);
"""
_SET_VERSION = """\
INSERT INTO {schema}.meta (one, schema_version, functions, compatible_from, table_file)
VALUES (1, %d, '%s', %d, pg_relation_filenode('{schema}.meta'))
ON CONFLICT (one) DO UPDATE SET schema_version = excluded.schema_version, functions = excluded.functions,
    compatible_from = excluded.compatible_from, migrated_at = clock_timestamp();
"""


_HIDDEN_TABLES = """\
SELECT relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = %s AND relkind = 'r'
    AND row_security_active(pg_class.oid) AND NOT EXISTS (SELECT FROM pg_policy WHERE polrelid = pg_class.oid)
ORDER BY relname
"""


class Version(NamedTuple):
    """The schema that a database has. ``number`` 0: none."""

    number: int = 0
    functions: str = ""
    """A hash of their text. Empty after the schema was renamed, because they use the old name."""
    compatible_from: int = 0


@cache
def tables() -> dict[int, str]:
    """Return the text that leads to each version from the one before."""
    versions: dict[int, str] = {}
    for name, text in _read("schema"):
        number = int(name.partition("_")[0])
        versions[number] = versions.get(number, "") + text
    assert list(versions) == list(range(1, len(versions) + 1)), "the files in schema must be numbered without gaps"
    return versions


@cache
def functions() -> str:
    """Return the text of all functions."""
    return "".join(text for _, text in _read("functions"))


def newest() -> Version:
    """Return the version that this release creates."""
    return Version(max(tables()), blake2b(functions().encode(), digest_size=8).hexdigest(), COMPATIBLE_FROM)


def script(schema: str, found: Version) -> str:
    """Return the SQL that brings a schema up to date, for ``psql``. It is one transaction."""
    if _is_current(found):
        return f"-- The schema {schema} has version {found.number}: nothing to do.\n"
    return f"BEGIN ISOLATION LEVEL READ COMMITTED;\n{_LOCK}{_migration(schema, found)}COMMIT;\n"


def read_version(connection: psycopg.Connection[Any], schema: str, failures: PostgresErrors) -> Version:
    """Return the version of the schema in a database."""
    try:
        return _read_version(connection, schema)
    except psycopg.Error as error:
        raise failures.refused(error) from failures.cause(error)


def migrate(
    connection: psycopg.Connection[Any], schema: str, failures: PostgresErrors, *, only_create: bool = False
) -> Version:
    """Bring the schema up to date, and return the version that was there before.

    Any number of processes can do so at the same time. ``only_create`` leaves an older schema as it is.
    """
    try:
        found = _read_version(connection, schema)
        if _is_current(found) or (only_create and found.number):
            return found
        with connection.transaction():
            connection.execute(_LOCK.encode())
            # Another process may have been faster.
            found = _read_version(connection, schema)
            if not _is_current(found) and not (only_create and found.number):
                connection.execute(_migration(schema, found).encode())
        return found
    except psycopg.errors.InsufficientPrivilege as error:
        raise EngineUnavailable(
            f"{failures.describe(error)}: the role may not change the schema; let its owner run `rota migrate`, or the "
            "SQL that `rota migrate --sql` prints",
            lasting=True,
        ) from None
    except psycopg.Error as error:
        raise failures.refused(error) from failures.cause(error)


def check_version(found: Version, schema: str, shown: str) -> None:
    """Raise ``SchemaMismatch`` if this release cannot work with a schema."""
    needed = newest().number
    if found.number >= needed >= found.compatible_from and found.functions:
        return
    advice = f"run `{shlex.join(['rota', 'migrate', '--url', shown])}`, or open it with migrate=True"
    if not found.number:
        problem = f"has no schema {schema!r}, and this release of Rota needs version {needed}"
    elif not found.functions:
        problem = f"has the schema {schema!r} under a new name, and its functions still use the old one"
    elif found.number < needed:
        problem = f"has version {found.number} of the schema {schema!r}, and this release of Rota needs {needed}"
    else:
        problem = (
            f"has version {found.number} of the schema {schema!r} for releases that know version "
            f"{found.compatible_from}, and this one knows {needed}"
        )
        advice = "upgrade Rota here (pip install --upgrade rota)"
    sql = script(schema, found) if found.number < needed or not found.functions else ""
    raise SchemaMismatch(f"{shown} {problem}: {advice}", sql=sql)


def _is_current(found: Version) -> bool:
    # A newer release has replaced the functions. They must not go back.
    return found.number > newest().number or found[:2] == newest()[:2]


def _read_version(connection: psycopg.Connection[Any], schema: str) -> Version:
    with connection.cursor(row_factory=psycopg.rows.tuple_row) as cursor:
        # ``to_regclass`` can miss a table that another session has created while this one waited for the lock.
        cursor.execute("SELECT FROM pg_tables WHERE schemaname = %s AND tablename = 'meta'", (schema,))
        if not cursor.rowcount:
            return Version()
        hidden = cursor.execute(_HIDDEN_TABLES, (schema,)).fetchall()
        if hidden:
            raise EngineUnavailable(
                f"row-level security hides all rows of {', '.join(f'{schema}.{name}' for (name,) in hidden)} from the "
                f"role {connection.info.user}: turn it off with ALTER TABLE … DISABLE ROW LEVEL SECURITY, or let the "
                "role see them with CREATE POLICY",
                lasting=True,
            )
        text = f"""SELECT schema_version, CASE WHEN EXISTS (SELECT FROM pg_proc WHERE proname = 'protect_counter'
                AND pronamespace = '"{schema}"'::regnamespace AND strpos(prosrc, '"{schema}".meta') > 0)
            THEN functions ELSE '' END, compatible_from FROM "{schema}".meta"""
        return Version._make(cursor.execute(text.encode()).fetchone() or Version())


def _migration(schema: str, found: Version) -> str:
    texts = [] if found.number else [_CREATE_META]
    texts += [text for number, text in tables().items() if number > found.number]
    texts += [functions(), _SET_VERSION % newest()]
    return "\n".join(texts).replace("{schema}", f'"{schema}"')


def _read(folder: str) -> list[tuple[str, str]]:
    """Return the names and texts of SQL files, with the constants of ``rota.core.rules`` in place of ``{NAME}``."""
    entries = sorted(files("rota.engines.postgres").joinpath(folder).iterdir(), key=lambda entry: entry.name)
    return [
        (entry.name, re.sub(r"\{([A-Z]+(?:_[A-Z]+)*)\}", _constant, entry.read_text(encoding="utf-8")))
        for entry in entries
        if entry.name.endswith(".sql")
    ]


def _constant(match: re.Match[str]) -> str:
    value = getattr(rules, match[1])
    return f"'{value}'" if isinstance(value, str) else str(value)
