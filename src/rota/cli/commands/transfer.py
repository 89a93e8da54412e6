"""`rota copy`, `export` and `import`."""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import click

import rota
from rota.cli import files, options, output
from rota.cli.context import CliContext, check_shared, current_user
from rota.client import transfer
from rota.client.urls import StoreUrl, open_target
from rota.engines.protocol import Engine
from rota.utils.commands import shell_join
from rota.utils.formatting import pluralize
from rota.utils.redaction import store_location

MAX_EXPORT_HEADER = 64 * 1024
# Celery's largest message has 512 MiB, and JSON may escape a byte as six characters.
MAX_EXPORT_LINE = 8 * 512 * 1024 * 1024

_CLIENT_OPTIONS = ("clock", "codec", "rng", "max_payload_bytes")


@options.command()
@click.option("--from", "source", type=options.url, help="The source store. Defaults to the current store.")
@click.option("--to", "target", type=options.url, required=True, help="The target store, which must be empty.")
@options.common
def copy(ctx: CliContext, source: str | None, target: str) -> None:
    """Copy a store, for example from SQLite to PostgreSQL.

    Stop all workers and producers first. The source is never modified, and the target cannot be opened until the copy
    is complete and verified. If the copy is interrupted, run it again.

    \b
      rota copy --from sqlite:///rota.db --to postgresql://localhost/shop
    """
    ctx.url = source or ctx.url
    store = ctx.store
    with _open_target(StoreUrl(target), {}) as engine, _track(store, "Copying") as on_page:
        counts = transfer.copy(store.session.engine, engine, on_page)
        outcome = f"Copied {_summarize(counts)} to {engine.url}."
        command = shell_join("rota", "copy", "--from", store.url, "--to", engine.url)
        engine.monitoring.log_action(current_user(), command, None, outcome, "[]")
    ctx.print_result({"from": store.url, "to": engine.url, "copied": counts}, outcome)
    output.warn(f"Do not restart workers on {store.url}: it still has the jobs, so they would run twice.")


@options.command()
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True), default="-")
@options.common
def export(ctx: CliContext, file: str) -> None:
    """Dump a store to a JSON Lines file or stdout.

    Stop all workers and producers first. An existing file is replaced only if the export succeeds.
    """
    store = ctx.store
    if os.path.realpath(file) == os.path.realpath(store_location(store.url)):
        raise ValueError(f"{file!r} is the store's own database: choose another file")
    hidden = file == "-" and sys.stdout.isatty()
    with files.write_atomically(file) as stream, _track(store, "Exporting", hidden=hidden) as on_page:
        counts = transfer.write_export(transfer.dump(store.session.engine), stream.write, on_page)
    if file != "-":
        ctx.print_result({"exported": counts}, f"Exported {_summarize(counts)} to {file}.")
    output.warn(f"If you import this elsewhere, do not restart workers on {store.url}: its jobs would run twice.")


@options.command("import")
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True), default="-")
@options.common
def import_(ctx: CliContext, file: str) -> None:
    """Load an export from a file or stdin into an empty store.

    The store cannot be opened until the import is complete and verified. If the import is interrupted, run it again.
    """
    with files.read_lines(file, "Importing", MAX_EXPORT_LINE, first_limit=MAX_EXPORT_HEADER) as lines:
        contents = transfer.read_export(lines)
        with _open_target(*ctx.address) as engine:
            counts = transfer.load(engine, contents)
    ctx.print_result({"imported": counts}, f"Imported {_summarize(counts)} into {engine.url}.")
    output.warn("Do not restart workers on the exported store: it still has the jobs, so they would run twice.")


def _open_target(target: StoreUrl, store_options: dict[str, Any]) -> closing[Engine]:
    """Open the engine directly, because `rota.open` refuses an incomplete store."""
    check_shared(target.resolve())
    engine_options = {name: value for name, value in store_options.items() if name not in _CLIENT_OPTIONS}
    return closing(open_target(target, engine_options | {"create": True}, None))


@contextmanager
def _track(source: rota.Store, verb: str, *, hidden: bool = False) -> Iterator[transfer.Progress]:
    progress = output.progress_bar()
    progress.disable |= hidden
    with progress:
        task = progress.add_task("Checking the source", total=None if progress.disable else _count_jobs(source))
        yield lambda counts: progress.update(task, completed=counts["job"], description=f"{verb} {_summarize(counts)}")


def _count_jobs(store: rota.Store) -> int | None:
    """Return the number of stored jobs, or `None` if there are too many to count cheaply."""
    queues = [store.queue(name).stats() for name in store.queues()]
    if any(stats.capped for stats in queues):
        return None
    return sum(stats.pending + stats.processing + stats.done + stats.dead for stats in queues)


def _summarize(counts: Counter[str]) -> str:
    jobs = pluralize(counts["job"], "job")
    return f"{jobs} and {pluralize(counts['schedule'], 'schedule')}" if counts["schedule"] else jobs
