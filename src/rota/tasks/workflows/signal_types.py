"""Finding the type of a signal from its name, so that an operator's value can be checked before it is sent."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import suppress
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from rota.serialization.nested import ValidationError
from rota.serialization.typed import Serializer
from rota.tasks.registry import Registry
from rota.tasks.workflows.definitions import Signal

_MAX_FUNCTIONS = 200


class SignalType(NamedTuple):
    """The annotation of a `rota.Signal`."""

    annotation: Any

    @property
    def name(self) -> str:
        """The annotation as it is written."""
        is_class = isinstance(self.annotation, type)
        return self.annotation.__name__ if is_class else str(self.annotation).replace("typing.", "")

    def problem(self, value: Any) -> str | None:
        """Return why `receive` could not read this JSON value, if it could not."""
        try:
            Serializer(self.annotation).load(value, refuse="unknown")
        except ValidationError as error:
            return str(error)
        return None


def find_type(registry: Registry, task: str | None, name: str) -> SignalType | None:
    """Return the type of the signal with this name that a task's code refers to, if there is exactly one.

    Signals are not registered, and two tasks may use one name with different types. So this follows the variables
    that the task and its helper functions use. It misses a signal that is created while the task runs.
    """
    definition = registry.find(task)
    signals = [] if definition is None else _referenced_signals(definition.function)
    types = [signal.type for signal in signals if signal.name == name]
    return SignalType(types[0]) if types and all(other == types[0] for other in types) else None


def _referenced_signals(task: Any) -> list[Signal[Any]]:
    functions = [function for function in (task, inspect.unwrap(task)) if isinstance(function, FunctionType)]
    signals = []
    for function in functions:
        for value in _referenced_values(function):
            if isinstance(value, Signal):
                signals.append(value)
            elif isinstance(value, FunctionType) and value not in functions and len(functions) < _MAX_FUNCTIONS:
                functions.append(value)
    return signals


def _referenced_values(function: FunctionType) -> Iterator[Any]:
    names = set(_names(function.__code__))
    values = [function.__globals__[name] for name in names & function.__globals__.keys()]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The variable has no value yet.
            values.append(cell.cell_contents)
    for value in values:
        # `isinstance` would evaluate a lazy object, such as Django's settings.
        if issubclass(type(value), ModuleType | type):  # As in `signals.approved`.
            yield from (member for name, member in vars(value).items() if name in names and _is_plain(member))
        elif _is_plain(value):
            yield value


def _is_plain(value: object) -> bool:
    return issubclass(type(value), Signal | FunctionType)


def _names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names(constant)
