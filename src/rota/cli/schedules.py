"""``rota schedules`` and ``rota schedule``: what runs regularly, and when."""

from __future__ import annotations

import argparse
import dataclasses
from datetime import datetime
from typing import Any

from rota.cli import values
from rota.cli.exits import NOT_FOUND, USAGE, CommandError
from rota.cli.output import duration_text, error_line, print_json, print_table, relative_text, shell_command, time_text
from rota.cli.parser import add_page
from rota.cli.session import Session, read_all
from rota.client.records import Schedule, is_late
from rota.core import cron


def schedules_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota schedules``."""
    parser.add_argument("names", metavar="NAME", nargs="*", help="default: all")
    parser.add_argument("--next", type=values.count, default=1, metavar="N", help="show the next N runs of each")
    add_page(parser, "NAME", str)


def schedules(arguments: argparse.Namespace, session: Session) -> None:
    """Print schedules with their next runs and their last result."""
    store = session.open().schedules
    if arguments.names:
        found = [schedule for name in arguments.names if (schedule := store.get(name)) is not None]
        if missing := set(arguments.names) - {schedule.name for schedule in found}:
            raise _unknown(*sorted(missing))
    else:
        found = list(read_all(store.list, arguments.after, "name"))
    shown = found[: None if arguments.names else arguments.limit]
    runs = {one.name: [] if one.paused else store.next(one.name, arguments.next) for one in shown}
    results = {one.name: _last_result(one, session) for one in shown}
    if session.json:
        fields = [field.name for field in dataclasses.fields(Schedule)]
        print_json(
            [
                {name: getattr(one, name) for name in fields} | {"next": runs[one.name], "last": results[one.name]}
                for one in shown
            ]
        )
    elif shown:
        rows: list[list[Any]] = []
        for one in shown:
            times = [(time_text(run, session.now), _there(one, run)) for run in runs[one.name]] or [("", "")]
            rows.append([one.name, _when(one), *times[0], results[one.name], _note(one, session)])
            rows += [["", "", *time, "", ""] for time in times[1:]]
        print_table(["name", "when", "next run", "in its time zone", "last job", "note"], rows)
    else:
        print("(no schedules: a worker stores those of its app when it starts)")
    if len(found) > len(shown):
        session.note(f"there are more: add --after {shown[-1].name}")


def _when(schedule: Schedule) -> str:
    if isinstance(schedule.when, str):
        return schedule.when
    return f"every {duration_text(schedule.when)}"


def _there(schedule: Schedule, instant: float) -> str:
    """Return an instant in the time zone of the schedule, unless that is a number of seconds."""
    if not isinstance(schedule.when, str):
        return ""
    local = datetime.fromtimestamp(instant, cron.find_zone(schedule.tz))
    return f"{local:%a %Y-%m-%d %H:%M} {schedule.tz}"


def _last_result(schedule: Schedule, session: Session) -> str:
    """Return what has become of the last job."""
    if schedule.last_job is None:
        return ""
    job = session.open().queue(schedule.item.queue or "default").get_job(schedule.last_job)
    if job is None:
        # A job that is done is deleted, unless it keeps its result.
        return f"{schedule.last_job}: ended"
    if job.state == "dead":
        return f"{job.id}: dead, {error_line(job.last_error) or job.reason}"
    ended = f" {relative_text(job.done_at, session.now)}" if job.done_at else ""
    return f"{job.id}: {job.state}{ended}"


def _note(schedule: Schedule, session: Session) -> str:
    if schedule.paused:
        return f"paused: {schedule.reason}" if schedule.reason else "paused"
    if is_late(schedule, session.now):
        return f"late: no worker runs{' that declares it' if schedule.declared else ''}"
    return ""


# -- One schedule ------------------------------------------------------------------------------------------------------


def schedule_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota schedule``."""
    actions = ("run-now", "pause", "resume", "delete")
    parser.add_argument("action", metavar="ACTION", choices=actions, help="run-now, pause, resume or delete")
    parser.add_argument("name", metavar="NAME")
    parser.add_argument("--reason", metavar="TEXT", help="why it is paused; `rota schedules` shows it")


def schedule(arguments: argparse.Namespace, session: Session) -> None:
    """Run a schedule once, or stop it for a while or for good."""
    store, name = session.open().schedules, arguments.name
    found = store.get(name)
    if arguments.reason and arguments.action != "pause":
        raise CommandError(USAGE, f"--reason says why a schedule is paused, so `{arguments.action}` does not take it")
    if found is None:
        raise _unknown(name)
    if arguments.action == "run-now":
        job = store.run_now(name)
        session.answer_change(job, f"job {job} is enqueued (see {shell_command('show', job)})")
    elif arguments.action == "pause":
        changed = store.pause(name, reason=arguments.reason)
        session.answer_change(changed, f"{name} {'is' if changed else 'was already'} paused")
    elif arguments.action == "resume":
        changed = store.resume(name)
        session.answer_change(changed, f"{name} {'is resumed' if changed else 'was not paused'}")
    else:
        session.answer_change(store.delete(name), f"{name} is deleted")
        if found.declared:
            session.note("an app declares it, so its next worker stores it again: delete app.schedule(…), or pause it")


def _unknown(*names: str) -> CommandError:
    return CommandError(NOT_FOUND, f"there is no schedule {', '.join(map(repr, names))}: `rota schedules` lists them")
