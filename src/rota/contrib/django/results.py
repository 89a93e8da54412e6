"""Jobs as Django's ``TaskResult``."""

from __future__ import annotations

import json
import re
from datetime import UTC, datetime
from typing import Any

from django.conf import settings
from django.utils import timezone
from django.utils.module_loading import import_string

from rota.contrib.django.framework import InvalidTask, Task, TaskError, TaskResult, TaskResultStatus, normalize_json
from rota.worker.failures import error_text

# The header with the random part of a result's id. It also distinguishes tasks from other jobs.
SECRET = "django-task"
# Stands for workers that crashed, and for those of all but the last five failures.
UNKNOWN_WORKER = "unknown"
_STATUS = {
    "pending": TaskResultStatus.READY,
    "processing": TaskResultStatus.RUNNING,
    "done": TaskResultStatus.SUCCESSFUL,
    "dead": TaskResultStatus.FAILED,
}
# The error of a task begins with a line that names the exception.
_EXCEPTION = re.compile(r"(\S+\.\S+)\n")


class TaskAborted(Exception):
    """The exception in a result if the task itself raised none, because its worker crashed or an operator ended it."""


def read_job(job: Any, backend: str) -> Any:
    """Return the result of a ``JobRecord``, or of a claimed job, which knows only the last of its failures.

    Raises ``InvalidTask`` if the function of the task is not found.
    """
    state, failures = getattr(job, "state", "processing"), getattr(job, "failures", [])
    try:
        task = find_task(job.name)
    except Exception as error:
        raise InvalidTask(f"the function of task {job.id} ({_STATUS[state]}) is not found: {error}") from error
    attempts = [(failure.at - failure.seconds, failure.worker_id) for failure in failures]
    errors = [failure.error for failure in failures] or ([job.last_error] if job.last_error else [])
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
            # The worker of the last attempt crashed.
            errors.append(job.reason)
    # A redriven job keeps its failures, but its attempts begin again.
    attempts = attempts[max(len(attempts) - job.attempts, 0) :]
    run_after = job.payload.get("run_after")
    result = TaskResult(
        task=task.using(
            priority=job.priority,
            queue_name=job.queue,
            run_after=run_after and datetime.fromisoformat(run_after),
            backend=backend,
        ),
        id=result_id(job.id, job.headers.get(SECRET, "")),
        status=_STATUS[state],
        enqueued_at=moment(job.payload.get("enqueued_at", job.enqueued_at)),
        started_at=moment(attempts[0][0] if attempts else None),
        last_attempted_at=moment(attempts[-1][0] if attempts else None),
        finished_at=moment(finished_at),
        args=job.payload["args"],
        kwargs=job.payload["kwargs"],
        backend=backend,
        errors=[read_error(error) for error in errors],
        worker_ids=[UNKNOWN_WORKER] * (job.attempts - len(attempts)) + [worker_id for _, worker_id in attempts],
    )
    update(result, _return_value=run.get("return_value"))
    return result


def describe_run(job: Any, value: Any) -> dict[str, Any]:
    """Return what is stored as the result of a job. Rota itself does not keep who ran a job that is done."""
    return {"return_value": value, "started_at": job.claimed_at, "worker_id": job.worker_id}


def update(result: Any, **values: Any) -> None:
    """Change a result, which is frozen for everything but its backend."""
    for name, value in values.items():
        object.__setattr__(result, name, value)


def result_id(job_id: int, secret: str) -> str:
    """Return the id of a result. ``secret`` is random, so that the ids of others cannot be guessed."""
    return f"{job_id}-{secret}"


def find_task(path: str | None) -> Any:
    """Return the task at a path. Raises ``ImportError`` if there is none, and what its module raises."""
    found = import_string(path or "")
    if not isinstance(found, Task):
        raise ImportError(f"{path} is not a task, but a {type(found).__name__}")
    return found


def to_json(value: Any) -> Any:
    """Return a value as JSON carries it, for example an enum's member as its value.

    Raises ``TypeError`` or ``ValueError`` for other values, as Django's own backends do.
    """
    try:
        return json.loads(json.dumps(normalize_json(value), allow_nan=False))
    except RecursionError:
        raise ValueError("the value contains itself, or is nested too deeply") from None


def describe_error(error: BaseException) -> str:
    """Return the text that is stored for an exception."""
    return f"{type(error).__module__}.{type(error).__qualname__}\n{error_text(error)}\n"


def read_error(text: str) -> Any:
    """Return the error with this text. The worker itself writes other texts, and operators do."""
    found = _EXCEPTION.match(text)
    if found:
        return TaskError(exception_class_path=found[1], traceback=text[found.end() :])
    path = "builtins.TimeoutError" if text.startswith("timed out") else f"{__package__}.{TaskAborted.__name__}"
    return TaskError(exception_class_path=path, traceback=text)


def moment(seconds: float | None) -> datetime | None:
    """Return the same kind of ``datetime`` as Django's ``timezone.now``."""
    if seconds is None:
        return None
    aware = datetime.fromtimestamp(seconds, UTC)
    return aware if settings.USE_TZ else timezone.make_naive(aware)
