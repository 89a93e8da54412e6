"""Tells a job whose arguments do not fit its `django.tasks` task from a task that raises `TypeError`."""

from __future__ import annotations

import inspect
import traceback
from annotationlib import Format
from collections.abc import Callable
from functools import lru_cache
from typing import Any

from rota.utils.decorators import without_context_managers


def find_mismatch(function: Callable[..., Any], args: list[Any], kwargs: dict[str, Any]) -> TypeError | None:
    """Return the error that a call would raise for these arguments, as far as that is known before making it."""
    try:
        _signature(function).bind(*args, **kwargs)
    except TypeError as error:
        return TypeError(f"{function.__qualname__}(): {error}")
    return None


def is_mismatch(function: Callable[..., Any], args: list[Any], kwargs: dict[str, Any], error: TypeError) -> bool:
    """Return whether an error means that a decorator could not pass its arguments on to the task's own function.

    A decorator may add or remove arguments, so only calling it shows whether they fit. If they fit without its help,
    the error has another cause, and the task's body may already have run.
    """
    own = inspect.unwrap(function)
    if own is function or not inspect.isfunction(own) or find_mismatch(own, args, kwargs) is None:
        return False
    if not str(error).startswith(f"{own.__qualname__}() "):
        return False
    return all(frame.f_code is not own.__code__ for frame, _ in traceback.walk_tb(error.__traceback__))


@lru_cache(maxsize=1024)
def _signature(function: Callable[..., Any]) -> inspect.Signature:
    # Annotations may name types that exist only for type checkers.
    return inspect.signature(without_context_managers(function), follow_wrapped=False, annotation_format=Format.STRING)
