"""What users can change. Each change has a page that asks for confirmation, and a command that does the same.

To add one, write a function that takes the fields of the form and returns a ``Change``, and name it in ``ACTIONS``. A
page offers it with ``offer``, or has a form of its own with the address ``link("/do/NAME")``. ``authorize`` gets the
name.
"""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, get_args
from urllib.parse import parse_qsl

from starlette.exceptions import HTTPException
from starlette.responses import RedirectResponse, Response

from rota.client._async.store import AsyncStore
from rota.client.options import DeadLetterFilter
from rota.core.models import State
from rota.core.units import seconds
from rota.errors import RotaError
from rota.web.frame import Context, Page
from rota.web.redriving import PERIODS
from rota.web.security import refuse_forged
from rota.web.texts import counted, number

# More than any form has: names are at most 255 characters long, each of up to 12 characters in a form.
_LONGEST_FORM = 65_536
_TIMES = {"": "until it is resumed", "10m": "for 10 minutes", "1h": "for an hour", "1d": "for a day"}
_SECONDS = {"10m": 600, "1h": 3_600, "1d": 86_400}


class Fields(dict[str, str]):
    """The fields of a form, without the empty ones."""

    def __missing__(self, name: str) -> str:
        raise ValueError(f"the address or form lacks {name}")

    def number(self, name: str) -> int:
        """Return a whole number."""
        try:
            return int(self[name])
        except ValueError:
            raise ValueError(f"{name} must be a whole number, not {self[name]}") from None


@dataclass(frozen=True)
class Done:
    """What a change has done."""

    text: str
    ids: Sequence[int] = ()
    """The jobs that were changed, for the log."""


@dataclass(frozen=True)
class Input:
    """A value that the user may give in the confirmation."""

    name: str
    label: str
    choices: dict[str, str] = field(default_factory=dict)
    """Values and their texts. Without them, it is a line of text."""


@dataclass(frozen=True)
class Change:
    """A change that a user has asked for."""

    title: str
    effect: str
    """What it does, also to jobs that run now."""
    command: str
    """The command that does the same."""
    run: Callable[[AsyncStore], Awaitable[Done]]
    back: tuple[str, dict[str, Any]]
    """The path and the query of the page to show afterwards."""
    queue: str | None = None
    inputs: Sequence[Input] = ()
    look: Callable[[AsyncStore], Awaitable[str]] | None = None
    """Returns a sentence about what the change would meet."""


def command_line(command: str, *arguments: object, **options: object) -> str:
    """Return a command of Rota for a shell. Options that are ``None`` are left out, ``True`` stands for a flag.

    A queue may be named ``--all``, so such arguments follow a ``--``.
    """
    words = [command]
    for name, value in options.items():
        if value is True:
            words.append(f"--{name.replace('_', '-')}")
        elif value is not None:
            text = str(value)
            words += (
                [f"--{name.replace('_', '-')}={text}"] if text[:1] == "-" else [f"--{name.replace('_', '-')}", text]
            )
    given = [str(argument) for argument in arguments]
    if any(word.startswith("-") for word in given):
        return shlex.join(["rota", *words, "--", *given])
    return shlex.join(["rota", command, *given, *words[1:]])


# -- Jobs --------------------------------------------------------------------------------------------------------------


def _cancel(fields: Fields) -> Change:
    queue, job = fields["queue"], fields.number("id")

    async def run(store: AsyncStore) -> Done:
        if not await store.queue(queue).cancel(job):
            return Done(f"Job {job} had already ended, so nothing was changed.")
        return Done(f"Job {job} is cancelled.", [job])

    return Change(
        f"Cancel job {job}",
        "The job is deleted. If it runs now, it may finish its work, but its result does not count.",
        command_line("cancel", queue, job),
        run,
        ("/jobs", {"queue": queue}),
        queue,
    )


def _run_now(fields: Fields) -> Change:
    queue, job = fields["queue"], fields.number("id")

    async def run(store: AsyncStore) -> Done:
        if not await store.queue(queue).run_now(job):
            return Done(f"Job {job} does not wait for a time, so nothing was changed.")
        return Done(f"Job {job} is ready now.", [job])

    return Change(
        f"Run job {job} now",
        "The job does not wait for its time or its next attempt any longer. The next free worker takes it.",
        command_line("run-now", queue, job),
        run,
        (f"/jobs/{job}", {"queue": queue}),
        queue,
    )


def _redrive(fields: Fields) -> Change:
    if "cause" in fields:
        return _redrive_cause(fields)
    queue, job = fields["queue"], fields.number("id")

    async def run(store: AsyncStore) -> Done:
        redriven = await store.queue(queue).redrive([job])
        if not redriven.ids:
            return Done(f"Job {job} is not dead, so nothing was changed.")
        paused = "".join(f" Group {group} is paused: resume it." for group in redriven.paused_groups)
        return Done(f"Job {job} runs again.{paused}", redriven.ids)

    return Change(
        f"Run job {job} again",
        "It gets all its attempts again, and its old place in its group. What it did before may happen twice.",
        command_line("redrive", queue, job),
        run,
        (f"/jobs/{job}", {"queue": queue}),
        queue,
    )


def _redrive_cause(fields: Fields) -> Change:
    """Redrive jobs that died of one cause: the ``ids`` of a trial, or the others at a ``rate``.

    If the form is sent twice, nothing runs twice, because these jobs are not dead any more, and those that have died
    again since ``until`` are left out.
    """
    queue, cause, since = fields["queue"], fields["cause"], fields.get("since")
    if since not in (None, *PERIODS):
        raise ValueError(f"{since} is none of the times of this form")
    if "ids" in fields:
        ids = [int(id) for id in fields["ids"].split(",")]
        command = redrive_command(queue, cause, since, limit=len(ids))
        title = f"Try {counted(len(ids), 'job')} again"
    else:
        rate, until = f"{fields.number('rate')}/s", float(fields["until"])
        where = DeadLetterFilter(cause=cause, since=None if since is None else until - PERIODS[since], until=until)
        command = redrive_command(queue, cause, since, rate=rate)
        title = f"Redrive the jobs that died of {cause}"

    async def run(store: AsyncStore) -> Done:
        handle = store.queue(queue)
        redriven = await (handle.redrive(ids) if "ids" in fields else handle.redrive(where=where, rate=rate))
        if not redriven.ids:
            return Done("These jobs were not dead any more, so nothing was changed.")
        pace = "" if "ids" in fields else f", {rate.partition('/')[0]} a second"
        return Done(f"{counted(redriven.count, 'job')} will run again{pace}.", redriven.ids)

    effect = "They get all their attempts again. What they did before they failed may happen twice."
    back = "/failures/redrive", {"queue": queue, "cause": cause, "since": since}
    return Change(title, effect, command, run, back, queue)


def redrive_command(queue: str, cause: str, since: str | None, **options: object) -> str:
    """Return the command that redrives the jobs that died of one cause."""
    return command_line("redrive", queue, cause=cause, since=since, **options)


# -- Queues and groups -------------------------------------------------------------------------------------------------


def _name(queue: str, group: str | None) -> str:
    return queue if group is None else f"group {group} of {queue}"


def _pause(fields: Fields) -> Change:
    queue, group = fields["queue"], fields.get("group")
    reason, lasts = fields.get("reason"), fields.get("for")
    name = _name(queue, group)
    if lasts not in (None, *_SECONDS):
        raise ValueError(f"{lasts} is none of the times of this form")

    async def run(store: AsyncStore) -> Done:
        until = None if lasts is None else seconds(store.session.engine.now()) + _SECONDS[lasts]
        await store.queue(queue).pause(group, reason=reason, until=until)
        return Done(f"{name} is paused {_TIMES[lasts or '']}.")

    return Change(
        f"Pause {name}",
        "No worker gets its jobs until it is resumed. Jobs that run now may finish.",
        command_line("pause", queue, group=group, reason=reason, until=lasts),
        run,
        ("/jobs", {"queue": queue, "group": group}),
        queue,
        [Input("reason", "Reason, shown to others"), Input("for", "How long", _TIMES)],
    )


def _resume(fields: Fields) -> Change:
    queue, group = fields["queue"], fields.get("group")
    name = _name(queue, group)

    async def run(store: AsyncStore) -> Done:
        changed = await store.queue(queue).resume(group)
        return Done(f"{name} is resumed." if changed else f"{name} was not paused.")

    return Change(
        f"Resume {name}",
        "Workers get its jobs again.",
        command_line("resume", queue, group=group),
        run,
        ("/jobs", {"queue": queue, "group": group}),
        queue,
    )


def _purge(fields: Fields) -> Change:
    queue, state, group = fields["queue"], fields.get("state"), fields.get("group")
    whose = _name(queue, group)
    # Only dead jobs that the user may have seen.
    seen = (
        DeadLetterFilter(group=group, until=float(fields["until"])) if state == "dead" and "until" in fields else None
    )

    async def run(store: AsyncStore) -> Done:
        handle = store.queue(queue)
        count = await (handle.purge("dead", where=seen) if seen else handle.purge(state, group=group))  # type: ignore[arg-type]
        return Done(f"{counted(count, 'job')} of {whose} {'is' if count == 1 else 'are'} deleted.")

    async def look(store: AsyncStore) -> str:
        stats = await store.queue(queue).stats()
        counts = {key: getattr(stats, key) for key in get_args(State) if state in (None, key)}
        found = [f"{number(count, key in stats.capped)} {key}" for key, count in counts.items() if count]
        return f"Now: {', '.join(found) or 'none'}."

    return Change(
        f"Delete {state or 'all'} jobs of {whose}",
        "They are deleted for good. Nothing brings them back." + " Jobs that die from now on are kept." * bool(seen),
        command_line("purge", queue, state=state, group=group, yes=True),
        run,
        ("/jobs", {"queue": queue}),
        queue,
        # Jobs of a single group are not counted by state.
        look=look if group is None else None,
    )


def _configure(fields: Fields) -> Change:
    queue = fields["queue"]
    options = {name: fields.get(name) for name in ("max_running", "max_running_per_group", "rate", "rate_per_group")}
    given = {name: value for name, value in options.items() if value is not None}

    async def run(store: AsyncStore) -> Done:
        if not given:
            raise ValueError("fill in at least one field")
        values: dict[str, Any] = {
            name: None if text == "default" else text if name.startswith("rate") else fields.number(name)
            for name, text in given.items()
        }
        await store.configure(queue, **values)
        return Done(f"{queue} has new limits. They hold at once.")

    async def look(store: AsyncStore) -> str:
        handle = store.queue(queue)
        stored = await handle.options()
        found = [f"{one.label.partition(',')[0].lower()} {stored[one.name]}" for one in inputs if stored[one.name]]
        return f"Its limits are now: {', '.join(found)}." if found else "It has no limits now."

    inputs = [
        Input("max_running", "Running jobs"),
        Input("max_running_per_group", "Running jobs of a group"),
        Input("rate", "Rate, such as 60/m"),
        Input("rate_per_group", "Rate of a group"),
    ]
    return Change(
        f"Change the limits of {queue}",
        "Empty fields change nothing, and the word “default” removes a limit.",
        command_line("configure", queue, **given),
        run,
        ("/jobs", {"queue": queue}),
        queue,
        inputs,
        look,
    )


# -- Schedules ---------------------------------------------------------------------------------------------------------

_SCHEDULE = {
    "run-now": ("Run {} now", "It enqueues a job now. Its next run stays the same."),
    "pause": ("Pause {}", "It enqueues nothing until it is resumed. What it leaves out is not made up for."),
    "resume": ("Resume {}", "It enqueues jobs again, from its next run on."),
    "delete": ("Delete {}", "Its jobs stay. If an app declares it, the next worker of that app creates it again."),
}


def _schedule(fields: Fields) -> Change:
    name, step = fields["name"], fields["step"]
    if step not in _SCHEDULE:
        raise ValueError(f"a schedule has no step {step}")
    title, effect = _SCHEDULE[step]
    reason = fields.get("reason") if step == "pause" else None

    async def run(store: AsyncStore) -> Done:
        schedules = store.schedules
        if step == "run-now":
            job = await schedules.run_now(name)
            return Done(f"There is no schedule {name}.") if job is None else Done(f"Job {job} is enqueued.", [job])
        if step == "pause":
            changed, state = await schedules.pause(name, reason=reason), "paused"
        elif step == "resume":
            changed, state = await schedules.resume(name), "resumed"
        else:
            changed, state = await schedules.delete(name), "deleted"
        return Done(f"{name} is {state}." if changed else f"{name} was not changed.")

    return Change(
        title.format(name),
        effect,
        command_line("schedule", step, name, reason=reason),
        run,
        ("/schedules", {}),
        None,
        [Input("reason", "Reason, shown to others")] if step == "pause" else [],
    )


ACTIONS: dict[str, Callable[[Fields], Change]] = {
    "cancel": _cancel,
    "run-now": _run_now,
    "redrive": _redrive,
    "pause": _pause,
    "resume": _resume,
    "purge": _purge,
    "configure": _configure,
    "schedule": _schedule,
}


@dataclass(frozen=True)
class Offer:
    """A change that a page offers."""

    button: str
    command: str
    address: str | None
    """Where to confirm it, or ``None`` if this user may not make it."""


async def offer(context: Context, name: str, button: str, /, **fields: Any) -> Offer:
    """Return a change for ``parts.actions``. Fields that are ``None`` are left out."""
    given = Fields({name: str(value) for name, value in fields.items() if value is not None})
    address = context.link(f"/do/{name}", **given) if await context.may(name) else None
    return Offer(button, ACTIONS[name](given).command, address)


# -- The pages ---------------------------------------------------------------------------------------------------------


async def ask(context: Context) -> Page:
    """Ask whether to make a change."""
    name = context.request.path_params["action"]
    fields = Fields({name: value for name, value in context.request.query_params.items() if value})
    return await _ask(context, name, _make(name, fields), fields)


async def _ask(context: Context, name: str, change: Change, fields: Fields, problem: str | None = None) -> Page:
    names = {one.name for one in change.inputs}
    values = {
        "change": change,
        "hidden": {name: value for name, value in fields.items() if name not in names},
        "given": fields,
        "action": name,
        "is_allowed": await context.may(name),
        "problem": problem,
        "explain_input": await change.look(context.store) if change.look else None,
    }
    status = 200 if problem is None else 400
    return Page("ask.html", change.title, values, live=False, status=status, section=change.back[0])


async def act(context: Context) -> Page | Response:
    """Make a change, log it, and show the page that it belongs to, with what has happened."""
    name = context.request.path_params["action"]
    refuse_forged(context.request)
    if not await context.may(name):
        raise HTTPException(403, f"You may not use “{name}” here, so nothing was changed.")
    fields = await _read_form(context)
    change = _make(name, fields)
    try:
        done = await change.run(context.store)
    except ValueError as error:
        return await _ask(context, name, change, fields, f"Nothing was changed: {error}.")
    text = done.text
    try:
        await context.store.log_action(context.user, change.command, queue=change.queue, outcome=text, ids=done.ids)
    except RotaError as error:
        # The change has succeeded nevertheless.
        text += f" The log will not show this: {error}"
    path, query = change.back
    response = RedirectResponse(context.link(path, **query), 303)
    if "hx-request" not in context.request.headers:
        # A dialog stays open and shows the result itself.
        context.set_notice(response, text, change.command)
    return response


def _make(name: str, fields: Fields) -> Change:
    if name not in ACTIONS:
        raise HTTPException(404, f"There is no action “{name}”.")
    try:
        return ACTIONS[name](fields)
    except ValueError as error:
        raise HTTPException(400, f"Nothing was changed: {error}.") from None


async def _read_form(context: Context) -> Fields:
    body = b""
    async for part in context.request.stream():
        body += part
        if len(body) > _LONGEST_FORM:
            raise HTTPException(413, "The form is too long, so nothing was changed.")
    try:
        pairs = parse_qsl(body.decode(), errors="strict")
    except ValueError:
        raise HTTPException(400, "The form is not valid UTF-8, so nothing was changed.") from None
    return Fields(pairs)
