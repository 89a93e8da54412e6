"""The forms that pause, resume and configure queues, groups and the whole store."""

from __future__ import annotations

from typing import Any

from rota.admin._async.actions import Action
from rota.admin._async.groups import PauseGroup, ResumeGroup
from rota.admin._async.overrides import GROUP_LIMIT_LABELS, ConfigureGroup
from rota.admin._async.queues import LIMIT_LABELS, Configure, Pause, Resume
from rota.admin._async.store import PauseStore, ResumeStore
from rota.utils.commands import Command
from rota.web.actions.base import ActionForm, Link, inputs
from rota.web.context import Context
from rota.web.forms import Form

_PAUSE_SECONDS = {"10m": 600, "1h": 3_600, "1d": 86_400}


def pause(context: Context, form: Form) -> ActionForm:
    (queue, group), reason = _read_place(form), form.get("reason")
    duration, replaces = form.choice("duration", _PAUSE_SECONDS, "Duration"), bool(form.get("replace"))
    until = None if duration is None else context.now + _PAUSE_SECONDS[duration]
    if queue is not None:
        action: Action = Pause(queue, group, reason, until, replaces)
    else:
        action = PauseStore(reason, until, replaces) if group is None else PauseGroup(group, reason, until, replaces)
    return ActionForm(
        action=action,
        button="Pause",
        description="Workers stop claiming its jobs. Running jobs finish, and enqueueing still works.",
        command=_place_command("pause", queue, group, reason=reason, until=duration, replace=replaces or None),
        home=_place(queue, group),
        inputs=inputs("reason", "duration"),
    )


def resume(context: Context, form: Form) -> ActionForm:
    queue, group = _read_place(form)
    if queue is not None:
        action: Action = Resume(queue, group)
    else:
        action = ResumeStore() if group is None else ResumeGroup(group)
    return ActionForm(
        action=action,
        button="Resume",
        description="Workers start claiming its jobs again.",
        command=_place_command("resume", queue, group),
        home=_place(queue, group),
    )


def configure(context: Context, form: Form) -> ActionForm:
    queue, group = form.name("queue"), form.get("group")
    labels = LIMIT_LABELS if group is None else GROUP_LIMIT_LABELS
    typed = {name: value.strip() for name, value in form.fields if name in labels and value.strip()}

    def parse(name: str) -> Any:
        read = form.rate if name.startswith("rate") else form.count
        return None if typed[name] == "default" else read(name, LIMIT_LABELS[name])

    changes = {name: parse(name) for name in typed}
    if group is None:
        action: Action = Configure(queue, changes, context.dashboard.declared_options(queue))
    else:
        action = ConfigureGroup(queue, group, changes)
    return ActionForm(
        action=action,
        button="Update",
        description="Write rates like 60/m. Leave a field empty to keep its limit, or enter “default” to remove it.",
        command=Command("configure", queue, group=group, **typed),
        home=_place(queue, None) if group is None else Link("/queues/groups", {"queue": queue}),
        inputs=inputs(*labels),
    )


def _read_place(form: Form) -> tuple[str | None, str | None]:
    """Read a queue, a group or both. A group alone is that of every queue, and neither, with `all`, is the store."""
    group = form.get("group")
    return form.get("queue") if group or form.get("all") else form.name("queue"), group


def _place_command(name: str, queue: str | None, group: str | None, **options: object) -> Command:
    return Command(name, *filter(None, [queue]), all=not (queue or group) or None, group=group, **options)


def _place(queue: str | None, group: str | None) -> Link:
    if queue is None and group is None:
        return Link("/queues")
    return Link("/jobs" if group else "/queues/detail", {"queue": queue, "group": group})
