"""The form that runs, pauses, resumes or deletes a schedule."""

from __future__ import annotations

from typing import cast

from rota.admin._async.schedules import ChangeSchedule, Operation
from rota.utils.commands import Command
from rota.web.actions.base import ActionForm, Link, inputs
from rota.web.context import Context
from rota.web.forms import Form

_OPERATIONS = {
    "run": 'Enqueues a job now, unless overlap="skip" or a unique key prevents it. The next run time is unchanged.',
    "pause": "Runs missed while paused are skipped.",
    "resume": "The schedule continues with its next run.",
    "delete": "Existing jobs are kept. If your app declares this schedule, the next worker to start recreates it.",
}


def change(context: Context, form: Form) -> ActionForm:
    name = form.name("name")
    operation = cast(Operation, form.choice("operation", _OPERATIONS) or form.require("operation"))
    reason = form.get("reason") if operation == "pause" else None
    return ActionForm(
        action=ChangeSchedule(name, operation, reason),
        button=operation.capitalize(),
        description=_OPERATIONS[operation],
        command=Command(f"schedules {operation}", name, reason=reason),
        home=Link("/schedules"),
        inputs=inputs("reason") if operation == "pause" else [],
    )
