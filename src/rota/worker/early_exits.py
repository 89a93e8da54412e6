"""Keeps the body of an async task from running outside a sync context manager that decorates it.

Under the manager, a plain decorator may run the async function to completion, which is correct. Or it may return the
coroutine, so that the manager exits first, and the body would run without its lock or transaction. Only a call tells.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

from rota.tasks.definitions import wraps_async
from rota.utils import decorators
from rota.worker.errors import UnrunnableTask


def guard(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that raises `UnrunnableTask` instead of returning such a coroutine.

    It then makes no more calls. Otherwise, the decorators would run every minute for each job that waits.
    """
    if not (wraps_async(function) and decorators.has_sync_context_manager(function)):
        return function
    exits_early = False

    def call(*args: Any, **kwargs: Any) -> Any:
        nonlocal exits_early
        if not exits_early:
            if not inspect.iscoroutine(result := function(*args, **kwargs)):
                return result
            result.close()
            exits_early = True
        raise UnrunnableTask(decorators.describe_early_exit(function))

    return call
