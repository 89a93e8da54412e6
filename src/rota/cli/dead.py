"""``rota failures`` and ``rota dead`` show dead letters, and ``rota redrive`` runs them again."""

from __future__ import annotations

import argparse
from dataclasses import asdict
from functools import partial
from typing import get_args

from rota.cli import values
from rota.cli.exits import NOT_FOUND, USAGE, CommandError
from rota.cli.jobs import attempts_text
from rota.cli.output import (
    counted,
    error_line,
    payload_text,
    print_json,
    print_table,
    relative_text,
    shell_command,
)
from rota.cli.parser import add_page, add_queue, add_yes
from rota.cli.session import Session, read_all
from rota.client.options import DeadLetterFilter
from rota.client.records import RedriveResult
from rota.core.models import Reason
from rota.errors import RotaError

_FILTERS = ("error", "cause", "name", "group", "reason", "since", "until")
# So many paused groups are named.
_NAMED_GROUPS = 3


def failures_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota failures``."""
    parser.add_argument("queues", metavar="QUEUE", nargs="*", help="default: all queues")
    _add_filters(parser)
    parser.add_argument("--limit", type=values.count, default=50, metavar="N", help="list at most N (default 50)")


def failures(arguments: argparse.Namespace, session: Session) -> None:
    """Print causes of death, the most frequent first."""
    where, limit = _where(arguments), arguments.limit
    found = [(queue.name, cause) for queue in session.queues(arguments.queues) for cause in queue.failures(where)]
    found = sorted(found, key=lambda one: -one[1].count)[:limit]
    if session.json:
        print_json([{"queue": queue} | asdict(cause) for queue, cause in found])
    elif not found:
        print("(no dead letters)")
    else:
        rows = [
            (
                f"{cause.count}+" if cause.capped else cause.count,
                queue,
                cause.error,
                cause.place,
                relative_text(cause.first_at, session.now),
                relative_text(cause.last_at, session.now),
                cause.example,
                cause.message,
            )
            for queue, cause in found
        ]
        columns = ["jobs", "queue", "error", "place", "first", "last", "example", "message"]
        # The cause needs its room. `rota show` has the message.
        print_table(columns, rows, error=22, place=28, message=20)
        queue, cause = found[0]
        show = shell_command("show", cause.example)
        redrive = shell_command("redrive", queue, "--error", cause.error, "--dry-run")
        session.advise(f"See a whole error with {show}.", f"Check a redrive with {redrive}.")


def dead_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota dead``."""
    add_queue(parser)
    _add_filters(parser)
    add_page(parser, "ID")


def dead(arguments: argparse.Namespace, session: Session) -> None:
    """Print dead letters by id."""
    queue = session.queue(arguments.queue)
    shown = session.answer_list(
        read_all(partial(queue.dead_letters, _where(arguments)), arguments.after),
        {
            "id": lambda job: job.id,
            "died": lambda job: relative_text(job.died_at, session.now),
            "group": lambda job: job.group,
            "name": lambda job: job.name,
            "attempts": attempts_text,
            "error": lambda job: error_line(job.last_error) or job.reason,
            "payload": lambda job: payload_text(job.payload),
        },
        "no dead letters",
        limit=arguments.limit,
    )
    if shown:
        show, redrive = shell_command("show", shown[0].id), shell_command("redrive", queue.name, shown[0].id)
        session.advise(f"See the whole error with {show}.", f"Run the job again with {redrive}.")


def redrive_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota redrive``."""
    add_queue(parser)
    parser.add_argument("ids", type=values.number, metavar="ID", nargs="*")
    parser.add_argument("--all", action="store_true", help="run all dead letters again")
    _add_filters(parser)
    parser.add_argument("--limit", type=values.count, metavar="N", help="run at most N of them, the oldest jobs first")
    parser.add_argument("--rate", type=values.rate, help="start them one after the other, like 50/s")
    parser.add_argument("--dry-run", action="store_true", help="change nothing, and say what would happen")
    parser.add_argument("--resume", action="store_true", help="also resume their groups if they are paused")
    add_yes(parser)


def redrive(arguments: argparse.Namespace, session: Session) -> None:
    """Make dead letters pending again, with all their attempts."""
    where, ids = _where(arguments), arguments.ids
    if bool(ids) == (arguments.all or where != DeadLetterFilter()):
        raise CommandError(USAGE, "say which dead letters to run again: either ids, or --all, or a filter")
    queue = session.queue(arguments.queue)
    result = queue.redrive(ids or None, where=None if ids else where, limit=arguments.limit, dry_run=True)
    if result.ids and not arguments.dry_run:
        if not ids:
            session.confirm(f"run {counted(result.count, 'dead letter')} of queue {queue.name!r} again", arguments)
        try:
            result = queue.redrive(result.ids, rate=arguments.rate)
        except (KeyboardInterrupt, RotaError):
            session.log_change("interrupted, so some of them may run again", queue=queue.name)
            raise
        session.log_change(counted(result.count, "dead letter"), queue=queue.name, ids=result.ids)
        for group in result.paused_groups if arguments.resume else ():
            queue.resume(group)
    if result.ids or not ids or session.json:
        will = "would" if arguments.dry_run else "will"
        text = f"{counted(result.count, 'dead letter')} of queue {queue.name!r} {will} run again"
        session.answer(
            result, text if result.ids else f"no {'' if arguments.all else 'such '}dead letters in queue {queue.name!r}"
        )
    _note_consequences(arguments, session, result)
    if missed := set(sorted(set(ids))[: arguments.limit]) - set(result.ids):
        raise CommandError(
            NOT_FOUND, f"not dead letters of queue {queue.name!r}: {', '.join(map(str, sorted(missed)))}"
        )


def _note_consequences(arguments: argparse.Namespace, session: Session, result: RedriveResult) -> None:
    """Say what is not as before: keys that are gone, and groups that do not run."""
    if result.keys_taken:
        session.note(f"{counted(result.keys_taken, 'job')} of them will have no key, because it is taken")
    if result.paused_groups and not arguments.resume:
        named = result.paused_groups[:_NAMED_GROUPS]
        commands = [shell_command("resume", arguments.queue, "--group", group) for group in named]
        if more := len(result.paused_groups) - len(named):
            commands.append(f"{more} more: see {shell_command('groups', arguments.queue, '--paused')}")
        count = counted(len(result.paused_groups), "group")
        session.note(f"{count} of them will wait until resumed: {', '.join(commands)}")


def _add_filters(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--error", metavar="TEXT", help="only those with this text in their error or its cause")
    parser.add_argument("--cause", metavar="TEXT", help="only those with exactly this cause, as --json shows it")
    parser.add_argument("--name", help="only those with this name")
    parser.add_argument("--group", help="only those of this group")
    parser.add_argument("--reason", choices=get_args(Reason), help="only those that died for this reason")
    parser.add_argument("--since", type=values.since, metavar="TIME", help="only those that died in the last TIME")
    parser.add_argument("--until", type=values.since, metavar="TIME", help="only those that died before that")


def _where(arguments: argparse.Namespace) -> DeadLetterFilter:
    """Return the dead letters that the options select."""
    return DeadLetterFilter(**{name: getattr(arguments, name) for name in _FILTERS})
