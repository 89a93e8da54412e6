"""Telling a new version of a task's function from another function with the same name.

Reloading a module or running a notebook cell compiles the function again. The functions that come from a factory, or
from the instances of a class, share their code instead, and differ only in their state: captured values, defaults and
the instance's attributes.
"""

from __future__ import annotations

import inspect
from contextlib import suppress
from types import FunctionType, MethodType
from typing import Any


def is_recompiled(new: Any, old: Any) -> bool:
    """Return whether the innermost function has been compiled again."""
    new, old = inspect.unwrap(new), inspect.unwrap(old)
    if getattr(new, "__code__", new) is not getattr(old, "__code__", old):
        return True
    # A decorator without `functools.wraps` hides the function in its closure.
    comparison = _Comparison()
    return comparison.is_same(new, old) and comparison.has_new_version


def has_same_state(new: Any, old: Any) -> bool:
    """Return whether two functions that share their innermost code would also do the same, decorators aside."""
    new_parts, old_parts = ([inspect.unwrap(function), _instance(function)] for function in (new, old))
    return all(map(_Comparison().is_same, new_parts, old_parts, strict=True))


def _instance(function: Any) -> Any:
    """Return the object that a method is bound to. `inspect.unwrap` loses it if the method has a decorator."""
    return getattr(inspect.unwrap(function, stop=inspect.ismethod), "__self__", None)


class _Comparison:
    """Compares the state of two functions. A captured function or class that was only reloaded counts as the same."""

    def __init__(self) -> None:
        self.has_new_version = False
        self._visited: set[tuple[int, int]] = set()

    def is_same(self, new: Any, old: Any) -> bool:
        if new is old:
            return True
        if isinstance(new, MethodType) and isinstance(old, MethodType):
            return self.is_same(new.__func__, old.__func__) and self.is_same(new.__self__, old.__self__)
        if isinstance(new, FunctionType) and isinstance(old, FunctionType):
            if new.__code__ is old.__code__:
                return self._has_same_members(new, old)
            self.has_new_version = True
            return new.__name__ != "<lambda>" and _path(new) == _path(old)
        if isinstance(new, type) and isinstance(old, type):
            return "<locals>" not in new.__qualname__ and _path(new) == _path(old)
        if not self.is_same(type(new), type(old)):
            return False
        if inspect.getattr_static(type(new), "__eq__") is object.__eq__ and hasattr(new, "__dict__"):
            return self._has_same_members(new, old)
        try:
            return bool(new == old)
        except Exception:  # An array or a data frame has no single answer.
            return False

    def _has_same_members(self, new: Any, old: Any) -> bool:
        if (id(new), id(old)) in self._visited:  # A recursive function captures itself.
            return True
        self._visited.add((id(new), id(old)))
        ours, theirs = _members(new), _members(old)
        if not isinstance(new, FunctionType) and ours.keys() != theirs.keys():
            return False
        return all(self.is_same(value, theirs[name]) for name, value in ours.items() if name in theirs)


def _members(value: Any) -> dict[Any, Any]:
    if not isinstance(value, FunctionType):
        return dict(vars(value))
    members: dict[Any, Any] = dict(enumerate(value.__defaults__ or ())) | (value.__kwdefaults__ or {})
    for name, cell in zip(value.__code__.co_freevars, value.__closure__ or (), strict=True):
        with suppress(ValueError):  # The cell of a variable that is assigned later, such as the task itself, is empty.
            members[name] = cell.cell_contents
    return members


def _path(value: Any) -> tuple[str, str]:
    return value.__module__, value.__qualname__
