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
@click.option("--port", type=click.IntRange(0, 65_535), metavar="PORT", help="With --web, the dashboard's port.")
@options.store_with_help("Store URL. Defaults to a temporary SQLite file.", "Use this app's store.")
@click.pass_obj
def demo(ctx: CliContext, with_dashboard: bool, port: int | None) -> int:
    """Kill a busy worker and verify that no job is lost.

    The demo uses a temporary SQLite file unless you pass --url or --app. It ignores ROTA_URL and ROTA_APP, which may
    point at real data.
    """
    from rota.cli.demo import crash, dashboard

    if with_dashboard:
        web.check_installed()
        port = dashboard.choose_port(port, web.DEFAULT_PORT)
    elif port is not None:
        raise click.UsageError("--port needs --web")
    if ctx.url is None and ctx.app is None:
        path = Path(tempfile.mkdtemp(prefix="rota-"), "demo.db")
        # A throwaway store need not survive a power failure, and syncing every commit is very slow on macOS.
        ctx.url = f"sqlite:///{path.as_posix()}?durability=normal"
    url, store = ctx.child_url(), ctx.open()
    return crash.run(store, url) if port is None else dashboard.run(url, port)
