"""The forms that repair a workflow, send it a signal, or end its wait."""

from __future__ import annotations

from rota.admin._async.repairs import RepairWorkflow
from rota.admin._async.signals import EndWait, Signal
from rota.client.options import job_id
from rota.utils.commands import Command
from rota.web.actions.base import ActionForm, inputs
from rota.web.actions.jobs import job_list
from rota.web.context import Context
from rota.web.forms import Form


def repair(context: Context, form: Form) -> ActionForm:
    queue, id = form.name("queue"), job_id(form.integer("id"))
    force = bool(form.get("force")) or None
    if from_step := form.get("from_step"):
        return ActionForm(
            action=RepairWorkflow(queue, id, from_steps=[from_step]),
            button="Run again",
            description="The workflow forgets these steps and is redriven. Any others keep their values.",
            command=Command("redrive", queue, id, from_step=from_step, force=force),
            home=job_list(form),
        )
    step, value = form.name("step"), form.get("value")
    return ActionForm(
        action=RepairWorkflow(queue, id, step, value),
        button="Mark as done",
        description="Enter what the step would have returned, or null if it returns nothing.",
        # The value stays out of the audit log, which is neither encrypted nor redacted.
        command=Command("redrive", queue, id, step=step, value="JSON", force=force),
        typed_command=Command("redrive", queue, id, step=step, value=value or "JSON", force=force),
        home=job_list(form),
        inputs=inputs("value"),
    )


def signal(context: Context, form: Form) -> ActionForm:
    queue, id, name = form.name("queue"), form.integer("id"), form.name("name")
    if form.get("end"):
        return ActionForm(
            action=EndWait(queue, id, name),
            button="End wait",
            description="The workflow continues now, as if its wait were over or its signal had timed out.",
            command=Command("signal", id, name, queue=queue),
            home=job_list(form),
        )
    from rota.tasks.workflows.values import find_signal_problem  # Imports pydantic.

    value, early, force = form.get("value"), bool(form.get("early")), bool(form.get("force"))
    return ActionForm(
        action=Signal(queue, id, name, value, early, find_signal_problem),
        button="Send signal",
        description="Once the job has read the value, it cannot be changed.",
        # The value stays out of the audit log, which is neither encrypted nor redacted.
        command=Command("signal", id, name, "JSON", queue=queue, early=early or None, force=force or None),
        typed_command=Command(
            "signal", id, name, value or "JSON", queue=queue, early=early or None, force=force or None
        ),
        home=job_list(form),
        inputs=inputs("value"),
    )
