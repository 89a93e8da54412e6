"""``rota jobs``, ``rota show`` and ``rota explain``: what is in a queue, and why it does not run."""

from __future__ import annotations

import argparse
import ast
import re
from functools import partial
from typing import Any, get_args

from rota.cli import values
from rota.cli.exits import NOT_FOUND, USAGE, CommandError
from rota.cli.output import (
    duration_text,
    error_line,
    jobs_text,
    payload_text,
    print_fields,
    print_json,
    relative_text,
    shell_command,
    time_text,
)
from rota.cli.parser import add_page, add_queue
from rota.cli.session import Session, read_all
from rota.client._sync.queue import Queue
from rota.client.records import Explanation, JobRecord, count_old_failures
from rota.core import rules
from rota.core.models import State

_GONE = "it has ended, or it was never enqueued"


def jobs_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota jobs``."""
    add_queue(parser)
    parser.add_argument("--state", choices=get_args(State), help="list only jobs in this state")
    parser.add_argument("--group", help="list only jobs of this group")
    parser.add_argument("--name", help="list only jobs with this name")
    parser.add_argument("--next", action="store_true", help="list the jobs that can start now, in their order")
    add_page(parser, "ID")


def jobs(arguments: argparse.Namespace, session: Session) -> None:
    """Print the jobs of a queue by id, or those that run next."""
    if arguments.next and any((arguments.state, arguments.group, arguments.name, arguments.after)):
        raise CommandError(USAGE, "--next lists the jobs of all groups and names: give --limit only")
    queue = session.queue(arguments.queue)
    selected = partial(queue.jobs, arguments.state, group=arguments.group, name=arguments.name)
    session.answer_list(
        queue.peek(arguments.limit) if arguments.next else read_all(selected, arguments.after),
        {
            "id": lambda job: job.id,
            "state": lambda job: job.state,
            "when": lambda job: relative_text(_latest(job), session.now),
            "group": lambda job: job.group,
            "name": lambda job: job.name,
            "priority": lambda job: job.priority or None,
            "attempts": attempts_text,
            "worker": lambda job: job.worker_id if job.state == "processing" else None,
            "error": _error_text,
            "payload": lambda job: payload_text(job.payload),
        },
        "no job can start now" if arguments.next else "no jobs",
        limit=arguments.limit,
    )


def _latest(job: JobRecord) -> float | None:
    """Return when a job ended, was claimed, or is ready."""
    return job.died_at or job.done_at or (job.claimed_at if job.state == "processing" else job.run_at)


def _error_text(job: JobRecord) -> str | None:
    """Return the last error, and whether the job was redriven since."""
    line = error_line(job.last_error)
    return f"redriven after {line}" if line and count_old_failures(job) == len(job.failures) else line


def attempts_text(job: JobRecord) -> str:
    """Return how many attempts a job has used, and how many it has."""
    return str(job.attempts) if job.max_attempts is None else f"{job.attempts}/{job.max_attempts}"


# -- One job -----------------------------------------------------------------------------------------------------------


def show_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota show``."""
    parser.add_argument("id", type=values.number, metavar="ID")


def show(arguments: argparse.Namespace, session: Session) -> None:
    """Print a job with its failures, and why it does not run."""
    job = _find(session, arguments.id)
    if job is None:
        raise CommandError(NOT_FOUND, f"{session.shown_url} has no job {arguments.id}: {_GONE}")
    if session.json:
        print_json(job)
        return
    queue, now = session.queue(job.queue), session.now
    print_fields(
        [
            ("queue", job.queue),
            ("state", job.state),
            *_explain(queue, queue.explain(job.id), now),
            ("progress", None if job.progress is None else f"{job.progress.done:.0%} {job.progress.text}".rstrip()),
            ("payload", payload_text(job.payload)),
            ("result", None if job.result is None else payload_text(job.result)),
            ("headers", payload_text(job.headers) if job.headers else None),
            ("group", job.group),
            ("name", job.name),
            ("key", job.unique_key),
            ("batch", job.batch),
            ("priority", job.priority or None),
            ("attempts", attempts_text(job) + " since it was redriven" * bool(count_old_failures(job))),
            ("releases", job.releases or None),
            ("enqueued", time_text(job.enqueued_at, now)),
            ("ready", time_text(job.run_at, now)),
            ("claimed", time_text(job.claimed_at, now)),
            ("expires", time_text(job.expires_at, now)),
            ("worker", job.worker_id),
            *(
                ("failure", f"{time_text(one.at, now)}, after {duration_text(one.seconds)}\n{one.error}")
                for one in job.failures
            ),
        ]
    )


def explain_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota explain``."""
    add_queue(parser)
    parser.add_argument("id", type=values.number, metavar="ID", nargs="?")
    parser.add_argument("--group", help="explain the next job of this group")


def explain(arguments: argparse.Namespace, session: Session) -> None:
    """Print why a job, or the next job of a group, does not run."""
    if (arguments.id is None) == (arguments.group is None):
        raise CommandError(USAGE, "say which job: add either its id, from `rota jobs`, or --group GROUP")
    queue = session.queue(arguments.queue)
    if arguments.id is not None and queue.get_job(arguments.id) is None:
        other = _find(session, arguments.id)
        why = _GONE if other is None else f"it is in queue {other.queue!r}"
        raise CommandError(NOT_FOUND, f"queue {queue.name!r} has no job {arguments.id}: {why}")
    explanation = queue.explain(arguments.id, group=arguments.group)
    if explanation.reason == rules.NO_SUCH_JOB:
        advice = f"{shell_command('groups', queue.name)} lists those that have jobs"
        raise CommandError(NOT_FOUND, f"queue {queue.name!r} has no job of group {arguments.group!r}: {advice}")
    if session.json:
        print_json(explanation)
    else:
        print_fields(_explain(queue, explanation, session.now, arguments.group))


def _find(session: Session, job_id: int) -> JobRecord | None:
    """Return a job of any queue."""
    return next(filter(None, (queue.get_job(job_id) for queue in session.queues(()))), None)


def _explain(queue: Queue, explanation: Explanation, now: float, group: str | None = None) -> list[tuple[str, Any]]:
    def as_command(call: re.Match[str]) -> str:
        """Return the command that does the same as a call in Python."""
        # The advice for a paused group without jobs does not know its name.
        argument = group if call[2] == "group" else ast.literal_eval(call[2] or "[]")
        words = ["--group", argument] if isinstance(argument, str) else argument
        return shell_command(call[1].replace("_", "-"), queue.name, *(words if isinstance(words, list) else [words]))

    return [
        ("why", explanation.reason),
        ("behind", jobs_text(explanation.jobs)),
        ("since", time_text(explanation.since, now)),
        ("until", time_text(explanation.until, now)),
        # A name in ``resume`` may contain parentheses, and no other call follows it.
        ("advice", re.sub(r"\b(resume|redrive|run_now)\((\[?\d+\]?|.*)\)", as_command, explanation.advice or "")),
    ]
