"""Conversion of Rota's jobs to Django's `TaskResult`."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from django.conf import settings
from django.utils import timezone

from rota.contrib.django.discovery import find_imported, find_task
from rota.contrib.django.framework import InvalidTask, TaskError, TaskResult, TaskResultStatus, normalize_json
from rota.model.rules import WORKER_LOST
from rota.tasks.workflows.definitions import ValueMismatch
from rota.utils.exports import public
from rota.utils.tracebacks import error_message
from rota.utils.validation import describe_multiple_values
from rota.worker.errors import IncompatiblePayload, format_error

# Holds the random part of a result ID, and marks a job as a django.tasks call.
TOKEN_HEADER = "django-task"
# Rota records no worker for a crashed attempt unless it was the last, and keeps only the last five failures.
UNKNOWN_WORKER = "unknown"
_STATUS = {
    "pending": TaskResultStatus.READY,
    "processing": TaskResultStatus.RUNNING,
    "done": TaskResultStatus.SUCCESSFUL,
    "dead": TaskResultStatus.FAILED,
}
# A stored error starts with a line that holds the exception's import path.
_EXCEPTION = re.compile(r"(?=\S+\.\S)(\S+)\n")
_MISMATCHES = tuple(f"{kind.__module__}.{kind.__qualname__}\n" for kind in (IncompatiblePayload, ValueMismatch))


@public("rota.contrib.django")
class TaskAborted(Exception):
    """The error in a `TaskResult` if the task raised nothing, for example because its worker crashed."""


class _StoredError(TaskError):
    """A `TaskError` that does not import its exception's module, because the path comes from the store."""

    @property
    def exception_class(self) -> type[BaseException]:
        found = find_imported(self.exception_class_path)
        if not (isinstance(found, type) and issubclass(found, BaseException)):
            raise ImportError(
                f"{self.exception_class_path} is not an exception that this process has imported: import its module, "
                "or use exception_class_path"
            )
        return found


def from_job(job: Any, backend: str) -> Any:
    """Build a `TaskResult` from a job record, or from a claimed job, which carries only its latest error.

    Raises:
        InvalidTask: If the project does not declare the job's task.
    """
    state, failures = getattr(job, "state", "processing"), getattr(job, "failures", [])
    task = find_task(job.name)
    if task is None:
        raise InvalidTask(
            f"job {job.id} ({_STATUS[state]}) is for the unknown task {job.name!r}: if it is defined outside a tasks "
            'module, add its module to "modules" in the OPTIONS of TASKS'
        )
    attempts = [(failure.at - failure.seconds, failure.worker_id) for failure in failures]
    failures = [failure for failure in failures if failure.error != WORKER_LOST]  # `job.reason` stands for a crash.
    errors = [failure.error for failure in failures] or ([job.last_error] if job.last_error else [])
    if state != "dead":  # Waiting for a worker whose code fits is not a failure.
        errors = [error for error in errors if not error.startswith(_MISMATCHES)]
    finished_at: float | None = None
    run: dict[str, Any] = {}
    if state == "processing":
        attempts.append((job.claimed_at, job.worker_id))
    elif state == "done":
        finished_at, run = job.done_at, job.result or {}
        attempts.append((run.get("started_at"), run.get("worker_id", UNKNOWN_WORKER)))
    elif state == "dead":
        finished_at = job.died_at
        if failures and failures[-1].at < finished_at:
            # The last attempt ended in a crash.
            errors.append(job.reason)
    # A redriven job keeps its failures, but its attempt count restarts.
    attempts = attempts[max(len(attempts) - job.attempts, 0) :]
    run_after = job.payload.get("run_after")
    result = TaskResult(
        task=task.using(
            priority=job.priority,
            queue_name=job.queue,
            run_after=run_after and datetime.fromisoformat(run_after),
            backend=backend,
        ),
        id=result_id(0 if "on_commit" in job.payload else job.id, job.headers.get(TOKEN_HEADER, "")),
        status=_STATUS[state],
        enqueued_at=to_datetime(job.payload.get("enqueued_at", job.enqueued_at)),
        started_at=to_datetime(attempts[0][0] if attempts else None),
        last_attempted_at=to_datetime(attempts[-1][0] if attempts else None),
        finished_at=to_datetime(finished_at),
        args=job.payload["args"],
        kwargs=job.payload["kwargs"],
        backend=backend,
        errors=[decode_error(error) for error in errors],
        worker_ids=[UNKNOWN_WORKER] * (job.attempts - len(attempts)) + [worker_id for _, worker_id in attempts],
    )
    update(result, _return_value=run.get("return_value"))
    return result


def update(result: Any, **values: Any) -> None:
    """Set fields of a frozen `TaskResult`, as Django's own backends do."""
    for name, value in values.items():
        object.__setattr__(result, name, value)


def result_id(job_id: int, token: str) -> str:
    """Build a result ID. The random token makes it unguessable, and the job ID is 0 for an enqueue on commit."""
    return f"{job_id}-{token}"


def to_json(value: Any) -> Any:
    """Normalize a value to plain JSON data, raising TypeError or ValueError as Django's own backends do."""
    try:
        _check_no_values_are_lost(value)
        return json.loads(json.dumps(normalize_json(value), allow_nan=False))
    except RecursionError:
        raise ValueError("the value contains itself, or is nested too deeply") from None


def _check_no_values_are_lost(value: Any) -> None:
    if problem := describe_multiple_values(value):
        raise TypeError(problem)
    if isinstance(value, Mapping | list | tuple):
        for child in value.values() if isinstance(value, Mapping) else value:
            _check_no_values_are_lost(child)


def encode_error(error: BaseException) -> str:
    """Format an exception for storage: its import path, then its traceback."""
    return f"{type(error).__module__}.{type(error).__qualname__}\n{format_error(error)}\n"


def decode_error(text: str) -> Any:
    """Parse a stored error into a `TaskError`. Errors from the worker or an operator have no import path."""
    if match := _EXCEPTION.match(text):
        return _StoredError(exception_class_path=match[1], traceback=text[match.end() :])
    is_timeout = error_message(text).startswith("timed out")
    path = "builtins.TimeoutError" if is_timeout else f"{__name__}.{TaskAborted.__name__}"
    return _StoredError(exception_class_path=path, traceback=text)


def to_datetime(seconds: float | None) -> datetime | None:
    """Convert a POSIX timestamp to a datetime that is aware or naive according to `USE_TZ`."""
    if seconds is None:
        return None
    aware = datetime.fromtimestamp(seconds, UTC)
    return aware if settings.USE_TZ else timezone.make_naive(aware)
