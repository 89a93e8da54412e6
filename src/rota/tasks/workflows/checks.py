"""Checks on a step's function, arguments and errors."""

from __future__ import annotations

from typing import Any

from rota.model.checkpoints import label, split_digest
from rota.tasks.workflows import errors
from rota.tasks.workflows.definitions import UsageError
from rota.tasks.workflows.run import Run


def is_failure(run: Run, error: Exception) -> bool:
    """Return whether a step's error is final, and so for the workflow to handle."""
    if isinstance(error, UsageError) or run.job.lost.is_set() or run.is_outage(error):
        return False
    return run.job.is_final(run.job.claim, error)


def check_arguments(run: Run, key: str, digest: str | None, stored: str) -> str:
    """Return a checkpoint without its digest, and warn if it was stored for other arguments."""
    first, value = split_digest(stored)
    if first and digest and first != digest:
        hint = "it keeps its first outcome: compute its arguments in a step, and put a race inside one step"
        errors.warn(run.job.context.name, run.job.claim, "step_arguments_changed", key, hint)
    return value


def check_callable(key: str, function: Any) -> Any:
    if not callable(function):
        raise UsageError(f"{label(key)} needs a function, got {type(function).__name__}: pass it without calling it")
    return function
