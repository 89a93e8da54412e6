"""`rota demo`."""

from __future__ import annotations

import tempfile
from pathlib import Path

import click

from rota.cli import options
from rota.cli.commands import web
from rota.cli.context import CliContext


@options.command()
@click.option("--web", "with_dashboard", is_flag=True, help="Run a sample shop and its dashboard until Ctrl-C.")
@options.store_with_help("Store URL. Defaults to a temporary SQLite file.", "Use this app's store.")
@click.pass_obj
def demo(ctx: CliContext, with_dashboard: bool) -> int:
    """Kill a busy worker and verify that no job is lost.

    The demo uses a temporary SQLite file unless you pass --url or --app. It ignores ROTA_URL and ROTA_APP, which may
    point at real data.
    """
    from rota.cli.demo import crash, dashboard

    if with_dashboard:
        web.check_installed()
    if ctx.url is None and ctx.app is None:
        path = Path(tempfile.mkdtemp(prefix="rota-"), "demo.db")
        # A throwaway store need not survive a power failure, and syncing every commit is very slow on macOS.
        ctx.url = f"sqlite:///{path.as_posix()}?durability=normal"
    url, store = ctx.child_url(), ctx.open()
    return dashboard.run(url, web.DEFAULT_PORT) if with_dashboard else crash.run(store, url)
