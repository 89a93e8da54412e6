"""Task options."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from rota.client.options import job_options
from rota.core import units, validation
from rota.core.rules import DEFAULT_JOB_OPTIONS
from rota.core.units import Duration
from rota.tasks import hints

ExceptionTypes = type[BaseException] | tuple[type[BaseException], ...]


class TaskOptions(NamedTuple):
    """How a task's jobs are stored and run. `App.task` documents the fields."""

    queue: str = "default"
    max_attempts: int | None = 3
    backoff: Duration = 5
    timeout: float | None = None
    priority: int = 0
    keep_done: Duration | None = None
    keep_dead: Duration | None = None
    retry_on: ExceptionTypes = Exception
    fail_on: ExceptionTypes = ()
    processes: bool = False

    def merge(self, overrides: Mapping[str, Any], owner: str) -> TaskOptions:
        """Return a validated copy with some options replaced. `owner` names their source in error messages."""
        hints.check_options(owner, overrides, self._fields, hints.TASK_OPTIONS)
        options = self._replace(**overrides)
        validation.name(options.queue, "queue")
        job_options(
            DEFAULT_JOB_OPTIONS,
            max_attempts=options.max_attempts,
            backoff=options.backoff,
            keep_done=options.keep_done,
            keep_dead=options.keep_dead,
        )
        units.priority(options.priority)
        _check_exception_types(options.retry_on, "retry_on")
        _check_exception_types(options.fail_on, "fail_on")
        return options._replace(timeout=timeout_seconds(options.timeout))

    def is_final(self, error: BaseException) -> bool:
        """Return whether this error dead-letters the job even if it has attempts left."""
        if isinstance(error, self.fail_on):
            return True
        return isinstance(error, Exception) and not isinstance(error, self.retry_on)


def timeout_seconds(timeout: Duration | None) -> float | None:
    """Validate a timeout and convert it to seconds."""
    return None if timeout is None else units.seconds(units.positive(timeout, "timeout"))


def _check_exception_types(types: object, option: str) -> None:
    for candidate in types if isinstance(types, tuple) else (types,):
        if not isinstance(candidate, type) or not issubclass(candidate, BaseException):
            raise TypeError(f"{option} must be an exception type or a tuple of them, got {candidate!r}")
