"""``rota stats`` and ``rota groups``: how much there is to do, and what is held up."""

from __future__ import annotations

import argparse
import dataclasses
from functools import partial

from rota.cli.output import (
    count_text,
    duration_text,
    jobs_text,
    print_json,
    relative_text,
    shell_command,
    suspension_text,
)
from rota.cli.parser import add_page, add_queue
from rota.cli.session import Session, read_all
from rota.client._sync.queue import Queue
from rota.client.records import Group
from rota.core import rules


def stats_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota stats``."""
    parser.add_argument("queues", metavar="QUEUE", nargs="*", help="default: all")


def stats(arguments: argparse.Namespace, session: Session) -> None:
    """Print the counts of each queue."""
    found = [(queue.name, queue.stats()) for queue in session.queues(arguments.queues)]
    if session.json:
        print_json([{"queue": name, **dataclasses.asdict(one)} for name, one in found])
        return
    session.answer_list(
        found,
        {
            "queue": lambda row: row[0],
            "pending": lambda row: count_text(row[1], "pending"),
            "processing": lambda row: count_text(row[1], "processing"),
            "done": lambda row: count_text(row[1], "done"),
            "dead": lambda row: count_text(row[1], "dead"),
            "oldest ready": lambda row: duration_text(row[1].oldest_ready_age),
            "next due": lambda row: relative_text(row[1].next_due_at, session.now),
            "held back": lambda row: suspension_text(row[1], session.now),
        },
        f"no jobs in {session.shown_url}",
    )
    if names := [name for name, one in found if one.dead]:
        session.advise(f"See why jobs are dead with {shell_command('dead', names[0])}.")


def groups_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota groups``."""
    add_queue(parser)
    parser.add_argument("--paused", action="store_true", help="list only paused groups")
    add_page(parser, "GROUP", str)


def groups(arguments: argparse.Namespace, session: Session) -> None:
    """Print the groups of a queue by name."""
    queue = session.queue(arguments.queue)
    shown = session.answer_list(
        read_all(partial(queue.groups, paused=arguments.paused), arguments.after, key="name"),
        {
            "group": lambda group: group.name,
            "jobs": lambda group: group.jobs,
            "running": lambda group: group.running,
            "oldest job": lambda group: relative_text(group.oldest_at, session.now),
            "last claimed": lambda group: relative_text(group.last_claimed_at, session.now),
            "held back": lambda group: _held_back(queue, group, session.now),
        },
        f"no {'paused ' * arguments.paused}groups",
        limit=arguments.limit,
        key="name",
    )
    if names := [group.name for group in shown if group.paused]:
        session.advise(f"See what to do with {shell_command('explain', queue.name, '--group', names[0])}.")


def _held_back(queue: Queue, group: Group, now: float) -> str:
    """Return why a group is paused, or else what ``rota explain`` says about it if none of its jobs can start."""
    if group.paused or (group.running and group.reason is None):
        return suspension_text(group, now)
    why = queue.explain(group=group.name)
    if why.claimable or why.reason == rules.NO_SUCH_JOB:
        return ""
    # While a job runs, this is when its claim expires.
    until = group.until if group.running else why.until
    text = suspension_text(dataclasses.replace(group, reason=why.reason, until=until), now)
    return f"{text}, behind {jobs_text(why.jobs)}" if why.jobs else text
