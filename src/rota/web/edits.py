"""Editing a job's arguments without touching or revealing those that are redacted."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import Any

from rota.admin.assignments import Assignments
from rota.admin.plans import Refused
from rota.client.bound_queue import BoundQueue
from rota.model.rows import JobRow
from rota.records import JobRecord
from rota.serialization.arguments import TypedIn, parse_assignment
from rota.utils.formatting import without_internals
from rota.web.forms import Form
from rota.web.payloads import Redactor

FIELD = "set"
"""Has `NAME=VALUE`. A field called `set.NAME` has only the value."""


def read_values(form: Form) -> dict[str, TypedIn]:
    """Return the new arguments that a form has, or raise `ValueError`."""
    texts = [
        value if name == FIELD else f"{name.removeprefix(f'{FIELD}.')}={value}"
        for name, value in form.fields
        if name.partition(".")[0] == FIELD
    ]
    if len(values := dict(map(parse_assignment, texts))) < len(texts):
        raise ValueError("each argument can be set only once")
    return values


def editable(redactor: Redactor, job: JobRecord) -> dict[str, Any]:
    """Return the arguments that the dashboard shows exactly as they are stored."""
    stored = without_internals(job.payload)
    if not isinstance(stored, dict) or redactor.message(job):
        return {}
    shown = redactor.redacted(replace(job, payload=deepcopy(job.payload)))  # A callback may change its argument.
    return {name: value for name, value in stored.items() if isinstance(shown, dict) and shown.get(name, ...) == value}


@dataclass(frozen=True, kw_only=True)
class RedactedAssignments(Assignments):
    """Assignments whose refusals say the same whatever the redacted arguments are."""

    redactor: Redactor
    is_redacted: Callable[[str | None], object]
    """Takes a task's name, and tells whether any callback applies to its jobs."""

    def __call__(self, queue: BoundQueue, job: JobRow) -> Any:
        if self.is_redacted(job.name) and not editable(self.redactor, queue.record(job)):
            raise Refused(f"job {job.id} has no arguments that can be changed here: use rota update")
        return super().__call__(queue, job)

    def assign(
        self, queue: BoundQueue, job: JobRow, payload: dict[str, Any], values: Mapping[str, Any], *, may_add: bool
    ) -> dict[str, Any]:
        if not self.is_redacted(job.name):
            return super().assign(queue, job, payload, values, may_add=may_add)
        record = queue.record(job)
        visible = editable(self.redactor, record)
        if hidden := self.arguments(visible) - visible.keys():
            raise Refused(f"the argument {min(hidden)!r} of job {job.id} is redacted or missing: use rota update")
        new = super().assign(queue, job, payload, values, may_add=may_add)
        # A callback may decide by one argument whether to hide another, or how much of it.
        edited = replace(record, payload=new)
        is_still_visible = editable(self.redactor, edited).keys() == visible.keys()
        if not is_still_visible or self._masks(edited, visible) != self._masks(record, visible):
            raise Refused(f"that would change which arguments of job {job.id} are redacted: use rota update")
        return new

    def mismatch(self, queue: BoundQueue, job: JobRow, problem: str) -> Refused:
        record = queue.record(job)
        if self.is_redacted(job.name) and editable(self.redactor, record) != without_internals(record.payload):
            problem = "they do not fit its task"  # A validator's message may quote another argument.
        return super().mismatch(queue, job, problem)

    def _masks(self, job: JobRecord, visible: Mapping[str, Any]) -> Any:
        shown = self.redactor.redacted(replace(job, payload=deepcopy(job.payload)))
        return (
            {name: value for name, value in shown.items() if name not in visible} if isinstance(shown, dict) else shown
        )
