"""Recognizes context managers that are used as decorators, such as `@transaction.atomic`."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from contextlib import ContextDecorator
from typing import Any

# Every wrapper that `ContextDecorator` makes for a plain function has this code.
_WRAPPER_CODE = ContextDecorator()(lambda: None).__code__


def without_context_managers(function: Callable[..., Any]) -> Any:
    """Remove a function's outermost context managers. Unlike other decorators, they never change its arguments."""
    return inspect.unwrap(function, stop=lambda wrapper: _manager_of(wrapper) is None)


def has_sync_context_manager(function: Any) -> bool:
    """Return whether a context manager is among a function's decorators."""
    return _manager_of(inspect.unwrap(function, stop=lambda wrapper: _manager_of(wrapper) is not None)) is not None


def check_not_exiting_early(function: Any) -> None:
    """Refuse a context manager around an object with an async `__call__`.

    Python keeps the manager open around an async function. It takes such an object for a plain function, and so would
    exit as soon as the coroutine is created.
    """

    def exits_early(wrapper: Any) -> bool:
        return _manager_of(wrapper) is not None and inspect.iscoroutinefunction(type(wrapper.__wrapped__).__call__)

    if exits_early(inspect.unwrap(function, stop=exits_early)):
        raise TypeError(describe_early_exit(function))


def describe_early_exit(function: Any) -> str:
    """Return the error message for a context manager that exits before an async function's body starts."""
    return (
        f"{getattr(function, '__qualname__', function)} is async, but a sync context manager decorates a plain wrapper "
        "around it, and so would exit before its body starts: put that decorator directly on the async function, or "
        "use a `with` statement in the body"
    )


def _manager_of(wrapper: Any) -> ContextDecorator | None:
    """Return the context manager that a plain function's wrapper enters, if it is one that guards the call."""
    if getattr(wrapper, "__code__", None) is not _WRAPPER_CODE or not inspect.isfunction(wrapper):
        return None
    manager: ContextDecorator = inspect.getclosurevars(wrapper).nonlocals["self"]
    return None if _is_span(manager) else manager


def _is_span(manager: ContextDecorator) -> bool:
    """Recognize OpenTelemetry's manager, which guards nothing: a span that ends early is only too short."""
    trace = sys.modules.get("opentelemetry.trace")
    # Before 1.24, it has the class of every other `@contextmanager`.
    if trace is None or type(manager).__call__ is ContextDecorator.__call__:
        return False
    return type(manager) is type(trace.NoOpTracer().start_as_current_span(""))
