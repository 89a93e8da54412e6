"""The forms that repair or rerun a workflow, send it a signal or a message, or end its wait."""

from __future__ import annotations

from uuid import uuid4

from rota.admin._async.repairs import RepairWorkflow
from rota.admin._async.reruns import RerunWorkflow
from rota.admin._async.signals import EndWait, SendMessage, Signal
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


def rerun(context: Context, form: Form) -> ActionForm:
    queue, id, from_step = form.name("queue"), job_id(form.integer("id")), form.require("from_step")
    return ActionForm(
        action=RerunWorkflow(queue, id, from_step),
        button="Rerun",
        description="The done job keeps its result, its children and its stream.",
        command=Command("rerun", id, from_step=from_step, queue=queue, force=bool(form.get("force")) or None),
        home=job_list(form),
    )


def signal(context: Context, form: Form) -> ActionForm:
    if form.get("inbox"):
        return _message(form)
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


def _message(form: Form) -> ActionForm:
    from rota.tasks.workflows.values import find_signal_problem  # Imports pydantic.

    queue, id, inbox, value = form.name("queue"), job_id(form.integer("id")), form.name("inbox"), form.get("value")
    # The page carries the key, so submitting it twice sends one message.
    key = form.get("key") or uuid4().hex
    options = {"key": key, "queue": queue, "force": bool(form.get("force")) or None}
    return ActionForm(
        action=SendMessage(queue, id, inbox, value, key, find_signal_problem),
        button="Send message",
        description="The job reads it after the earlier messages. It cannot be taken back.",
        # The value stays out of the audit log, which is neither encrypted nor redacted.
        command=Command("signal", id, inbox, "JSON", **options),
        typed_command=Command("signal", id, inbox, value or "JSON", **options),
        home=job_list(form),
        inputs=inputs("value"),
        hidden=[] if form.get("key") else [("key", key)],
    )
