"""The commands that change what runs, and delete jobs."""

from __future__ import annotations

import argparse
from typing import get_args

from rota.cli import values
from rota.cli.exits import NOT_FOUND, USAGE, CommandError
from rota.cli.output import count_text, counted, shell_command
from rota.cli.parser import add_queue, add_yes
from rota.cli.session import Session
from rota.client.options import DeadLetterFilter
from rota.core.models import State

# -- Jobs --------------------------------------------------------------------------------------------------------------


def cancel_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota cancel`` and ``rota run-now``."""
    add_queue(parser)
    parser.add_argument("ids", type=values.number, metavar="ID", nargs="+")


run_now_options = cancel_options


def cancel(arguments: argparse.Namespace, session: Session) -> None:
    """Delete jobs that are pending or processing."""
    queue = session.queue(arguments.queue)
    cancelled = [number for number in arguments.ids if queue.cancel(number)]
    _report(arguments, session, cancelled, "cancelled", "pending or processing")


def run_now(arguments: argparse.Namespace, session: Session) -> None:
    """Make jobs ready that are delayed or wait for their next attempt."""
    queue = session.queue(arguments.queue)
    ready = [number for number in arguments.ids if queue.run_now(number)]
    _report(arguments, session, ready, "ready now", "waiting for its time or its next attempt")


def _report(arguments: argparse.Namespace, session: Session, changed: list[int], done: str, needed: str) -> None:
    missed = [number for number in arguments.ids if number not in changed]
    if changed or session.json:
        session.answer_change(changed, f"{done}: {', '.join(map(str, changed))}", queue=arguments.queue, ids=changed)
    if missed:
        advice = f"see {shell_command('show', missed[0])}"
        raise CommandError(NOT_FOUND, f"not {needed}: {', '.join(map(str, missed))} ({advice})")


def purge_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota purge``."""
    add_queue(parser)
    parser.add_argument(
        "--state", choices=get_args(State), help="only jobs in this state (default: all, also running ones)"
    )
    parser.add_argument("--group", help="only jobs of this group")
    add_yes(parser)


def purge(arguments: argparse.Namespace, session: Session) -> None:
    """Delete jobs, also running ones."""
    queue = session.queue(arguments.queue)
    kind = f"{arguments.state} job" if arguments.state else "job"
    counts = ""
    if not arguments.yes and arguments.group is None:
        stats, states = queue.stats(), [arguments.state] if arguments.state else get_args(State)
        found = [f"{count_text(stats, state)} {state}" for state in states if getattr(stats, state)]
        counts = f" ({', '.join(found) or 'none'})"
    asked_at = session.now
    session.confirm(f"delete all {kind}s of {_name(arguments)}{counts}", arguments)
    if arguments.state == "dead" and not arguments.yes:
        # The question did not count the jobs that have died since then, so they are kept.
        deleted = queue.purge("dead", where=DeadLetterFilter(group=arguments.group, until=asked_at))
    else:
        deleted = queue.purge(arguments.state, group=arguments.group)
    text = f"deleted {counted(deleted, kind)} of {_name(arguments)}"
    session.answer_change(deleted, text, queue=arguments.queue)


def sweep_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota sweep``."""
    parser.add_argument("queues", metavar="QUEUE", nargs="*", help="default: all")


def sweep(arguments: argparse.Namespace, session: Session) -> None:
    """Make expired jobs dead letters."""
    buried = sum(queue.sweep_expired() for queue in session.queues(arguments.queues))
    session.answer_change(buried, f"{counted(buried, 'expired job')} moved to the dead letters")


# -- Queues and groups -------------------------------------------------------------------------------------------------


def pause_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota pause``."""
    resume_options(parser)
    parser.add_argument("--reason", metavar="TEXT", help="shown wherever the suspension is shown")
    parser.add_argument("--until", type=values.instant, metavar="INSTANT", help="end it by itself, such as 30m")


def pause(arguments: argparse.Namespace, session: Session) -> None:
    """Hand out no more jobs."""
    session.check_queue(arguments.queue)
    queue = session.queue(arguments.queue)
    if arguments.until is not None and arguments.until <= session.now:
        raise CommandError(USAGE, "the suspension would have ended already: give a later --until, such as 30m")
    changed = queue.pause(arguments.group, reason=arguments.reason, until=arguments.until)
    text = f"{_name(arguments)} is paused; running jobs may finish"
    session.answer(changed, text)
    # Also if it was paused already, because it may have another reason and end now.
    session.log_change(text, queue=arguments.queue)


def resume_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota resume``."""
    add_queue(parser)
    parser.add_argument("--group", help="only this group")


def resume(arguments: argparse.Namespace, session: Session) -> None:
    """End a suspension."""
    changed = session.queue(arguments.queue).resume(arguments.group)
    text = f"{_name(arguments)} {'is resumed' if changed else 'was not paused'}"
    session.answer_change(changed, text, queue=arguments.queue)


def _name(arguments: argparse.Namespace) -> str:
    queue = f"queue {arguments.queue!r}"
    return queue if arguments.group is None else f"group {arguments.group!r} of {queue}"
