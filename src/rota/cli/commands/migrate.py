"""`rota migrate`."""

from __future__ import annotations

import click

import rota
from rota.cli import options
from rota.cli.context import CliContext


@options.command()
@click.option("--sql", is_flag=True, help="Print the PostgreSQL statements instead of running them.")
@options.common
def migrate(ctx: CliContext, sql: bool) -> None:
    """Create or upgrade the database schema.

    This is idempotent and safe to run concurrently, for example on every deployment. On Redis and Valkey, it loads
    Rota's server functions.
    """
    if sql:
        click.echo(_pending_sql(ctx))
        return
    store = ctx.open(migrate=True)
    version = store.diagnostics().get("schema_version")
    ctx.print_result({"schema_version": version}, f"The schema of {store.url} is up to date.")


def _pending_sql(ctx: CliContext) -> str:
    try:
        ctx.open(create=False, migrate=None)
    except rota.SchemaMismatch as error:
        if not error.sql:
            raise
        return error.sql
    return "-- The schema is up to date."
