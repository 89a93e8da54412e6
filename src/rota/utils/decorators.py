"""Recognizes context managers that are used as decorators, such as `@transaction.atomic`."""

from __future__ import annotations

import inspect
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
    """Refuse an async function under a sync context manager, which would exit as soon as the coroutine is created."""

    def exits_early(wrapper: Any) -> bool:
        if _manager_of(wrapper) is None:
            return False
        wrapped = wrapper.__wrapped__
        return inspect.iscoroutinefunction(wrapped) or inspect.iscoroutinefunction(type(wrapped).__call__)

    if exits_early(inspect.unwrap(function, stop=exits_early)):
        raise TypeError(describe_early_exit(function))


def describe_early_exit(function: Any) -> str:
    """Return the error message for an async function under a sync context manager."""
    return (
        f"{getattr(function, '__qualname__', function)} is async, so a sync context manager that decorates it, such as "
        "@transaction.atomic, would exit before its body starts: open the block in a sync function, or with a `with` "
        "statement in the body"
    )


def _manager_of(wrapper: Any) -> ContextDecorator | None:
    """Return the context manager that a wrapper enters, if it is one that guards the call."""
    if getattr(wrapper, "__code__", None) is not _WRAPPER_CODE or not inspect.isfunction(wrapper):
        return None
    manager: ContextDecorator = inspect.getclosurevars(wrapper).nonlocals["self"]
    # A span that ends early is only too short. Older versions of OpenTelemetry make theirs with `@contextmanager`.
    origin = getattr(manager, "func", manager)
    return None if str(getattr(origin, "__module__", "")).startswith("opentelemetry.") else manager
