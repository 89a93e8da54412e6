"""``rota top``: a live view of the queues and of the jobs that run."""

from __future__ import annotations

import argparse
import select
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from rota.cli import values
from rota.cli.exits import OK
from rota.cli.output import count_text, duration_text, escape, is_screen, relative_text, suspension_text, table_lines
from rota.cli.session import Session
from rota.errors import EngineBusy, EngineUnavailable, OutcomeUnknown

if TYPE_CHECKING:
    from typing import Any

    from rota import QueueStats, Store

# How much is read at most, so that a look at a large store stays cheap, and how much of it is shown.
_MOST_QUEUES, _SHOWN_QUEUES = 100, 15
_MOST_JOBS, _SHOWN_JOBS = 200, 10

# Control sequences of terminals: the second screen without a cursor, and back; the first line; clear what follows.
_ENTER, _LEAVE = "\x1b[?1049h\x1b[?25l", "\x1b[?25h\x1b[?1049l"
_HOME, _CLEAR_LINE, _CLEAR_REST = "\x1b[H", "\x1b[K", "\x1b[J"


def top_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota top``."""
    parser.add_argument("queues", metavar="QUEUE", nargs="*", help="default: all")
    parser.add_argument(
        "--interval", type=values.positive_duration, default=2, metavar="TIME", help="between two looks (default 2)"
    )


def top(arguments: argparse.Namespace, session: Session) -> int:
    """Show the store until ``q`` or Ctrl-C is pressed, or print it once if there is no terminal."""
    store = session.open()
    if not (sys.stdin.isatty() and is_screen(sys.stdout)):
        print("\n".join(look(store, arguments.queues, None)))
        return OK
    with _screen():
        while True:
            size = shutil.get_terminal_size()
            try:
                lines = look(store, arguments.queues, size.columns)
            except (EngineBusy, EngineUnavailable, OutcomeUnknown) as error:
                lines = [f"The store does not answer: {escape(str(error))}"]
            lines = [f"{escape(session.shown_url)}   {time.strftime('%H:%M:%S')}   q: quit", "", *lines]
            shown = [line[: size.columns] + _CLEAR_LINE for line in lines[: size.lines]]
            sys.stdout.write(_HOME + "\r\n".join(shown) + _CLEAR_REST)
            sys.stdout.flush()
            if select.select([sys.stdin], [], [], arguments.interval)[0] and sys.stdin.read(1) in ("q", ""):
                return OK


@contextmanager
def _screen() -> Iterator[None]:
    """Use the second screen of the terminal, and read keys without a line end. Restore the terminal at the end."""
    import termios
    import tty

    # Otherwise SIGTERM would end the process without restoring the terminal.
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
    settings = termios.tcgetattr(sys.stdin)
    try:
        tty.setcbreak(sys.stdin)
        sys.stdout.write(_ENTER)
        yield
    except KeyboardInterrupt:
        pass
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, settings)
        sys.stdout.write(_LEAVE)


# -- What it shows -----------------------------------------------------------------------------------------------------


def look(store: Store, names: list[str], width: int | None) -> list[str]:
    """Return the lines about the queues, by default all, and about their jobs that run."""
    if not names:
        # With a queue for each customer, there may be thousands.
        names = [one.name for one in sorted(store.overview(), key=lambda one: -one.ready - one.running)]
    stats = {name: store.queue(name).stats() for name in names[:_MOST_QUEUES]}
    fullest = sorted(stats, key=lambda name: stats[name].pending + stats[name].processing, reverse=True)
    rows = [_queue_row(name, stats[name]) for name in sorted(fullest[:_SHOWN_QUEUES])]
    columns = ("queue", "pending", "processing", "done", "dead", "oldest ready", "held back")
    lines = table_lines(columns, rows, width) if rows else ["There are no queues."]
    if len(names) > _SHOWN_QUEUES:
        lines.append(f"({len(names) - _SHOWN_QUEUES} more with fewer jobs)")
    memory = store.diagnostics().get("memory_usage")
    if memory is not None:
        lines = [_describe_memory(memory), "", *lines]
    running = _running_jobs(store, [name for name in stats if stats[name].processing])
    if running:
        columns = ("queue", "job", "name", "group", "attempt", "worker", "claimed")
        lines += ["", *table_lines(columns, running[:_SHOWN_JOBS], width)]
    return lines


def _describe_memory(memory: dict[str, Any]) -> str:
    text = f"The server uses {memory['used'] / 1e6:,.0f} of {memory['limit'] / 1e6:,.0f} MB of memory"
    if memory["full_in_seconds"] is None:
        return text
    return f"{text}, which is full in {duration_text(memory['full_in_seconds'])} at the present pace"


def _queue_row(name: str, stats: QueueStats) -> tuple[object, ...]:
    counts = (count_text(stats, state) for state in ("pending", "processing", "done", "dead"))
    return (name, *counts, duration_text(stats.oldest_ready_age), suspension_text(stats, time.time()))


def _running_jobs(store: Store, names: list[str]) -> list[tuple[object, ...]]:
    """Return a row for each job that runs, the oldest claim first."""
    now = time.time()
    jobs = [job for name in names for job in store.queue(name).jobs("processing", limit=_MOST_JOBS)]
    return [
        (
            job.queue,
            job.id,
            job.name,
            job.group,
            job.attempts,
            job.worker_id,
            relative_text(job.claimed_at, now) + (", lapsed" if (job.claim_expires_at or now) < now else ""),
        )
        for job in sorted(jobs, key=lambda job: job.claimed_at or 0)
    ]
