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
    Rota's server functions. A store is only created if --url, --app, ROTA_URL or ROTA_APP names it.
    """
    if sql:
        click.echo(_pending_sql(ctx))
        return
    is_created = ctx.create_if_named(migrate=True)
    store = ctx.store
    store.session.engine.finish_migration()
    version = store.diagnostics().get("schema_version")
    applied = list(store.session.engine.applied_migrations)
    text = f"Created the store {store.url}." if is_created else f"The schema of {store.url} is up to date."
    if applied and not is_created:
        text = f"Applied {', '.join(applied)}. {text}"
    ctx.print_result({"schema_version": version, "created": is_created, "applied": applied}, text)


def _pending_sql(ctx: CliContext) -> str:
    if not ctx.names_store:
        raise ValueError("--sql needs a PostgreSQL store, but none was named: pass --app MODULE or --url URL")
    try:
        ctx.open(create=False, migrate=None)
    except rota.SchemaMismatch as error:
        if not error.sql:
            raise
        return error.sql
    return "-- The schema is up to date."
