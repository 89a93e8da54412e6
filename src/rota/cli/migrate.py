"""``rota migrate``: create the schema of a database, or bring it up to date."""

from __future__ import annotations

import argparse

from rota.cli.session import Session
from rota.errors import SchemaMismatch


def migrate_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota migrate``."""
    parser.add_argument("--sql", action="store_true", help="print the SQL that PostgreSQL needs, and change nothing")


def migrate(arguments: argparse.Namespace, session: Session) -> None:
    """Migrate. Any number of processes can do so at the same time, for example before each start."""
    if arguments.sql:
        try:
            session.open()
        except SchemaMismatch as error:
            if not error.sql:
                raise
            print(error.sql)
        else:
            print("-- The schema is up to date.")
        return
    session.open(create=True, migrate=True)
    version = session.engine.diagnostics().get("schema_version")
    session.answer({"schema_version": version}, f"{session.shown_url} has version {version} of the schema")
