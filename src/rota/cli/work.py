"""``rota work``: run a command for each job."""

from __future__ import annotations

import argparse
import errno
import os
import shlex
import shutil
import threading
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING

from rota.app import App
from rota.cli import values
from rota.cli.exits import FAILED, USAGE, CommandError
from rota.cli.progress import Progress
from rota.cli.run import exit_code, set_up_logging
from rota.cli.session import Session
from rota.cli.work_command import CommandHandler
from rota.errors import RotaError

if TYPE_CHECKING:
    from rota import Store

_LOOK = 0.25


def work_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota work``."""
    parser.usage = "rota work QUEUE [QUEUE ...] [options] -- PROGRAM [ARG ...]"
    parser.epilog = """\
The program gets the payload as JSON on stdin, and the fields of the job in ROTA_QUEUE, ROTA_ID, ROTA_GROUP, ROTA_NAME,
ROTA_PRIORITY, ROTA_ATTEMPTS, ROTA_MAX_ATTEMPTS and ROTA_HEADERS.

Exit status 0 means that the job is done, 100 that it is dead, and any other one that it is tried again later. The end
of stderr becomes its error.

  rota work thumbnails -j 4 --drain -- ./thumbnail.sh"""
    parser.add_argument("queues", metavar="QUEUE", nargs="+")
    parser.add_argument("-j", "--parallel", type=values.count, default=1, metavar="N", help="run N at once (default 1)")
    parser.add_argument("--drain", action="store_true", help="end when no job is left, retries included")
    parser.add_argument("--max", type=values.count, metavar="N", help="end after N jobs")
    parser.add_argument("--timeout", type=values.positive_duration, metavar="TIME", help="end it after this time")
    parser.add_argument(
        "--grace", type=values.duration, default=25, metavar="TIME", help="when stopped, wait this long (default 25)"
    )
    parser.add_argument("--raw", action="store_true", help="write a payload that is a string as it is, not as JSON")
    parser.add_argument("-q", "--quiet", action="store_true", help="log only problems")
    parser.add_argument("-v", "--verbose", action="store_true", help="log every job")


def work(arguments: argparse.Namespace, session: Session) -> int:
    """Run a command for each job of some queues, until a signal comes or ``--drain`` or ``--max`` ends it."""
    if not arguments.program:
        raise CommandError(USAGE, "say which program to run: rota work QUEUE -- PROGRAM [ARG ...]")
    program = _find_program(arguments.program[0])
    set_up_logging(verbose=arguments.verbose, quiet=arguments.quiet)
    store = session.open(create=True)
    app = App(store)
    queues = list(dict.fromkeys(arguments.queues))
    for queue in queues:
        app.queue(queue, concurrency=arguments.parallel)
    handler = CommandHandler(
        app,
        [program, *arguments.program[1:]],
        url=session.url,
        timeout=arguments.timeout,
        limit=arguments.max,
        raw=arguments.raw,
    )
    for queue in queues:
        app.handler(queue)(handler.handle)
    drain = _Drain(app, store, arguments.queues)
    if arguments.drain:
        drain.start()
    progress = Progress(app, [store.queue(name) for name in arguments.queues], handler.outcomes)
    try:
        with nullcontext() if arguments.quiet else progress:
            app.run(grace=arguments.grace)
    finally:
        drain.over.set()
    session.note(", ".join(f"{count} {name}" for name, count in handler.outcomes.items()) or "no jobs")
    if handler.start_error:
        reason = handler.start_error.strerror
        if handler.start_error.errno in (errno.ENOENT, errno.ENOEXEC):
            reason = "its first line must name a program, such as #!/bin/sh, and have no Windows line ending"
        raise CommandError(FAILED, f"{program} cannot be started, and its jobs were given back: {reason}")
    if drain.paused:
        names = ", ".join(drain.paused)
        raise CommandError(FAILED, f"the jobs that are left in {names} are paused: see `rota resume`")
    return exit_code(app)


def _find_program(name: str) -> str:
    """Return the path of a program, or say what is wrong with its name or file."""
    if program := shutil.which(name):
        return program
    path = os.path.join(os.path.dirname(name) or os.curdir, os.path.basename(name))
    if not os.path.isfile(path):
        raise CommandError(USAGE, f"there is no program {name!r}: check its name, or give its path")
    if not os.access(path, os.X_OK):
        raise CommandError(USAGE, f"{name!r} is not executable: run `chmod +x {shlex.quote(path)}`")
    raise CommandError(
        USAGE, f"there is no program {name!r}: for the file in this directory, write {shlex.quote(path)}"
    )


class _Drain(threading.Thread):
    """Lets the worker finish when its queues have no job that may still run."""

    def __init__(self, app: App, store: Store, names: list[str]) -> None:
        super().__init__(name="rota-drain", daemon=True)
        self._app = app
        self._queues = [store.queue(name) for name in names]
        self.over = threading.Event()
        self.paused: list[str] = []

    def run(self) -> None:
        before = None
        while not self.over.wait(_LOOK):
            # The worker reports a store that does not answer, and tries again.
            with suppress(RotaError):
                paused = self._find_paused()
                # A job that became ready during the look is no longer there at the next one.
                if paused == [] or (paused and paused == before):
                    self.paused = paused
                    self._app.finish()
                    return
                before = paused

    def _find_paused(self) -> list[str] | None:
        """Return which queues have only paused jobs left, or ``None`` if another job is left."""
        paused = []
        for queue in self._queues:
            stats = queue.stats()
            if stats.processing or stats.next_due_at is not None or queue.peek(1) or queue.sweep_expired():
                return None
            if stats.pending:
                paused.append(queue.name)
        return paused
