"""``rota workers`` and ``rota log``: who works for the store, and what people have changed."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from rota.cli import values
from rota.cli.output import counted, duration_text, relative_text
from rota.cli.session import Session

if TYPE_CHECKING:
    from rota import WorkerRecord


def workers_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota workers``."""
    parser.epilog = (
        "A worker reports every 10 seconds. One that has not done so for 30 seconds is lost: its jobs are handed out "
        "again when their claims lapse. It is forgotten after 2 hours."
    )


def workers(arguments: argparse.Namespace, session: Session) -> None:
    """Print the workers of the store, the lost ones last."""
    found = session.open().workers()
    now = session.now
    session.answer_list(
        sorted(found, key=lambda worker: (worker.lost, worker.host, worker.started_at)),
        {
            "worker": lambda worker: worker.id,
            "seen": lambda worker: relative_text(worker.seen_at, now) + ", lost" * worker.lost,
            "running": lambda worker: f"{worker.busy} of {worker.concurrency}",
            "queues": lambda worker: ", ".join(worker.queues),
            "oldest job": lambda worker: _oldest_job(worker, now),
            "started": lambda worker: relative_text(worker.started_at, now),
            "host": lambda worker: worker.host,
            "version": lambda worker: worker.version,
        },
        f"no workers of {session.shown_url}",
    )


def _oldest_job(worker: WorkerRecord, now: float) -> str:
    if not worker.running:
        return ""
    job = worker.running[0]
    return f"{job.id} of {job.queue} for {duration_text(max(now - job.since, 0))}"


def log_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota log``."""
    parser.add_argument("--limit", type=values.count, default=50, metavar="N", help="list at most N (default 50)")
    parser.add_argument("--before", type=values.number, metavar="ID", help="list what was done before this action")


def log(arguments: argparse.Namespace, session: Session) -> None:
    """Print what people have changed, the newest first."""
    session.answer_list(
        session.open().audit_log(limit=arguments.limit, before=arguments.before),
        {
            "id": lambda action: action.id,
            "when": lambda action: relative_text(action.at, session.now),
            "who": lambda action: action.who,
            "command": lambda action: action.command,
            "outcome": lambda action: action.outcome or (counted(len(action.ids), "job") if action.ids else ""),
        },
        "no actions",
    )
