"""`rota exec`."""

from __future__ import annotations

import errno
import os
import shutil
import threading
from contextlib import suppress

import click

import rota
from rota.cli import options, output
from rota.cli.apps import exit_at_deadline, worker_exit_code
from rota.cli.context import CliContext
from rota.cli.errors import CommandError
from rota.cli.logs import configure_logging

_DRAIN_INTERVAL = 0.25


class _ExecCommand(options.Command):
    """Passes everything after `--` as the `program` parameter."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        separator = args.index("--") if "--" in args else len(args)
        ctx.params["program"] = args[separator + 1 :]
        return super().parse_args(ctx, args[:separator])

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        return [*super().collect_usage_pieces(ctx), "-- PROGRAM [ARG]..."]


@click.command("exec", cls=_ExecCommand)
@click.argument("queues", metavar="QUEUE...", nargs=-1, required=True)
@click.option("-c", "--concurrency", type=options.count, default="1", metavar="N", help="Concurrent jobs per queue.")
@click.option("--drain", is_flag=True, help="Exit when the queues are empty, after delays and retries.")
@click.option("--max-jobs", type=options.count, metavar="N", help="Exit after this many jobs.")
@click.option("--timeout", type=options.positive_duration, metavar="DURATION", help="Time limit per job, such as 5m.")
@click.option("--raw", is_flag=True, help="Pass string payloads as plain text instead of JSON.")
@options.worker
@options.store
@click.pass_obj
def exec_(
    ctx: CliContext,
    queues: tuple[str, ...],
    program: list[str],
    concurrency: int,
    drain: bool,
    max_jobs: int | None,
    timeout: float | None,
    raw: bool,
    grace: float,
    quiet: bool,
    verbose: bool,
) -> int:
    """Run an external program for each job.

    The program receives the JSON payload on stdin, and the environment variables ROTA_URL, ROTA_QUEUE, ROTA_ID,
    ROTA_GROUP, ROTA_NAME, ROTA_PRIORITY, ROTA_ATTEMPTS, ROTA_MAX_ATTEMPTS and ROTA_HEADERS.

    Exit status 0 acknowledges the job, 100 dead-letters it, and any other status retries it. The tail of stderr is
    stored as the job's error.

    \b
      rota exec thumbnails -c 4 --drain -- ./thumbnail.sh
    """
    from rota.cli.programs import ProgramHandler

    if not program:
        raise click.UsageError("missing the program to run: add it after --")
    args, url = [_find_program(program[0]), *program[1:]], ctx.child_url()
    app = rota.App(ctx.open())
    handler = ProgramHandler(args, url=url, timeout=timeout, raw=raw, stop_worker=app.stop)
    for name in dict.fromkeys(queues):
        app.handler(name)(handler.run_program)
    configure_logging(verbose=verbose, quiet=quiet)
    if ctx.owns_process:
        exit_at_deadline(app)

    monitor = _DrainMonitor(app, queues)
    if drain:
        monitor.start()
    try:
        app.run(concurrency=concurrency, max_jobs=max_jobs, grace=grace)
    finally:
        monitor.stopped.set()

    output.info(", ".join(f"{handler.outcomes[outcome]:,} {outcome}" for outcome in ("done", "retried", "dead")))
    if error := handler.start_error:
        reason = error.strerror
        if error.errno in (errno.ENOENT, errno.ENOEXEC):
            reason = "it needs a valid shebang line, such as #!/bin/sh, with a Unix line ending"
        raise CommandError(f"cannot start {args[0]}, so its jobs were released: {reason}")
    if monitor.paused_queues:
        raise CommandError(f"the remaining jobs in {', '.join(monitor.paused_queues)} are paused: see `rota resume`")
    return worker_exit_code(app)


def _find_program(name: str) -> str:
    if path := shutil.which(name):
        return path
    if not os.path.isfile(name):
        raise ValueError(f"program {name!r} not found: check its name, or give its path")
    if not os.access(name, os.X_OK):
        raise ValueError(f"{name!r} is not executable: run `{output.shell_join('chmod', '+x', name)}`")
    raise ValueError(f"program {name!r} is not on PATH: write {output.shell_join(os.path.join(os.curdir, name))}")


class _DrainMonitor(threading.Thread):
    """Stops the worker once its queues are empty or hold only paused jobs."""

    def __init__(self, app: rota.App, queues: tuple[str, ...]) -> None:
        super().__init__(name="rota-drain", daemon=True)
        self.stopped = threading.Event()
        self.paused_queues: list[str] = []
        self._app = app
        self._queues = [app.store.queue(name) for name in queues]

    def run(self) -> None:
        previous = None
        while not self.stopped.wait(_DRAIN_INTERVAL):
            with suppress(rota.RotaError):  # The worker logs outages.
                paused = self._find_paused_queues()
                # The check is not atomic, so a job that was just claimed can appear paused once.
                if paused is not None and paused in ([], previous):
                    self.paused_queues = paused
                    self._app.finish()
                    return
                previous = paused

    def _find_paused_queues(self) -> list[str] | None:
        """Return the queues that have only paused jobs left, or `None` while any job can still run."""
        paused = []
        for queue in self._queues:
            stats = queue.stats()
            if stats.processing or queue.peek(1) or queue.sweep_expired():
                return None
            if not stats.pending:
                continue
            if stats.next_due_at is not None or not (stats.paused or queue.groups(paused=True, limit=1)):
                return None
            paused.append(queue.name)
        return paused
