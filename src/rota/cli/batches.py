"""``rota batches`` and ``rota batch``: how far jobs are that were enqueued together."""

from __future__ import annotations

import argparse
import dataclasses
from typing import TYPE_CHECKING, Any, NamedTuple

from rota.cli import values
from rota.cli.exits import NOT_FOUND, CommandError
from rota.cli.output import counted, duration_text, print_fields, print_json, relative_text, shell_command, time_text
from rota.cli.parser import add_yes
from rota.cli.session import Session

if TYPE_CHECKING:
    from rota import Batch, BatchStats


class _Row(NamedTuple):
    """A batch with its counts."""

    id: int
    batch: Batch
    stats: BatchStats


def batches_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota batches``."""
    parser.add_argument("--name", help="list only batches with this name")
    parser.add_argument("--limit", type=values.count, default=50, metavar="N", help="list at most N (default 50)")
    parser.add_argument("--before", type=values.number, metavar="ID", help="list batches that are older than this one")


def batches(arguments: argparse.Namespace, session: Session) -> None:
    """Print batches, the newest first."""
    found = session.open().batches(arguments.name, limit=arguments.limit, before=arguments.before)
    rows = [_Row(batch.id, batch, batch.stats()) for batch in found]
    if session.json:
        print_json([_document(row.batch, row.stats) for row in rows])
        return
    session.answer_list(
        rows,
        {
            "id": lambda row: row.id,
            "name": lambda row: row.batch.name,
            "queue": lambda row: row.batch.queue,
            "enqueued": lambda row: relative_text(row.stats.enqueued_at, session.now),
            "total": lambda row: row.stats.total,
            "open": lambda row: row.stats.open,
            "dead": lambda row: row.stats.dead,
            "done": lambda row: row.stats.done,
            "callback": lambda row: _callback(row.stats),
        },
        "no batches",
    )


def batch_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota batch``."""
    parser.add_argument("id", type=values.number, metavar="ID")
    parser.add_argument("--cancel", action="store_true", help="delete its pending jobs and its callback")
    add_yes(parser)


def batch(arguments: argparse.Namespace, session: Session) -> None:
    """Print how far a batch is, or cancel it."""
    found = session.open().batch(arguments.id)
    if found is None:
        raise CommandError(
            NOT_FOUND, f"there is no batch {arguments.id}, or it ended more than a week ago: see `rota batches`"
        )
    if arguments.cancel and _is_over(found.stats(), session):
        session.answer(0, f"batch {found.id} has ended, so there is nothing to cancel")
        return
    if arguments.cancel:
        session.confirm(f"delete the pending jobs and the callback of batch {found.id}", arguments)
        cancelled = found.cancel()
        text = f"deleted {counted(cancelled, 'pending job')} of batch {found.id}, and its callback"
        session.answer_change(cancelled, text, queue=found.queue)
        return
    stats, now = found.stats(), session.now
    if session.json:
        print_json(_document(found, stats))
        return
    advice = ""
    if stats.dead and not stats.open and stats.finished_at is None:
        advice = f"see why with {shell_command('dead', found.queue)}, then run the jobs again or delete them"
    print_fields(
        [
            ("batch", found.id),
            ("name", found.name),
            ("queue", found.queue),
            ("enqueued", time_text(stats.enqueued_at, now)),
            ("progress", progress_text(stats, now)),
            ("dead", stats.dead or None),
            ("callback", _callback(stats)),
            ("ended", time_text(stats.finished_at, now)),
            ("advice", advice),
        ]
    )


def _is_over(stats: BatchStats, session: Session) -> bool:
    """Return whether all jobs of a batch have ended, and its callback has started or was cancelled."""
    if stats.open or stats.finished_at is None:
        return False
    if stats.callback is None:
        return True
    callback = session.open().queue(stats.callback_queue).get_job(stats.callback)
    return callback is None or callback.state != "pending"


def progress_text(stats: BatchStats, now: float) -> str:
    """Return how many jobs have ended, and how long the others take at the same rate."""
    ended = stats.total - stats.open
    text = f"{ended} of {counted(stats.total, 'job')} ended"
    if stats.open:
        text += f" ({100 * ended // stats.total} %)"
    if stats.open and ended:
        text += f", about {duration_text((now - stats.enqueued_at) / ended * stats.open)} left"
    return text


def _callback(stats: BatchStats) -> str:
    if stats.callback is not None:
        return f"job {stats.callback} of {stats.callback_queue}"
    if stats.finished_at is not None:
        return "cancelled"
    return "waits for dead jobs" if stats.dead and not stats.open else "waits"


def _document(batch: Batch, stats: BatchStats) -> dict[str, Any]:
    return {"id": batch.id, "name": batch.name, "queue": batch.queue, **dataclasses.asdict(stats)}
