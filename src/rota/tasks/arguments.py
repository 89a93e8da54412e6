"""How the arguments and the result of a task are stored (P5, P6)."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from inspect import Parameter
from typing import Any, Never, NoReturn, ParamSpecArgs, ParamSpecKwargs, Unpack, get_args, get_origin, get_type_hints

from rota.core.conversion import converter
from rota.core.conversion.values import Misfit

_STARRED = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_RETURNS_NOTHING = (None, type(None), NoReturn, Never)


class PayloadMismatch(TypeError):
    """The payload of a job does not fit its task. The text quotes the payload, so it must not be logged."""


class Parameters:
    """The signature of a function, with a converter for each parameter.

    Raises ``TypeError`` if an annotation cannot be read, or no value of its type can be stored.
    """

    def __init__(self, task: str, function: Callable[..., Any]) -> None:
        self._task = task
        self._signature = inspect.signature(function)
        hints = _read_hints(task, function)
        parameters = self._signature.parameters.values()
        # Annotations may be texts, which would only add quotes.
        plain = [parameter.replace(annotation=Parameter.empty) for parameter in parameters]
        self._shown = f"{task}{inspect.Signature(plain)}"
        try:
            self._converters = {
                parameter.name: converter(_annotation(parameter, hints.get(parameter.name, Any)), parameter.name)
                for parameter in parameters
            }
            self._result = converter(hints.get("return", Any), "the result")
        except TypeError as error:
            raise TypeError(f"{task}: {error}") from error.__cause__
        self._loads = {name: one.load for name, one in self._converters.items()}
        self._is_plain = not any(parameter.kind in (*_STARRED, Parameter.POSITIONAL_ONLY) for parameter in parameters)
        """Whether each parameter can be given by its name."""
        # A decorator may have other names for them, or look only at those that are given by position.
        self._is_called_by_name = self._is_plain and not hasattr(function, "__wrapped__")
        self._by_position = [
            (parameter.name, self._converters[parameter.name].dump)
            for parameter in parameters
            if parameter.kind is Parameter.POSITIONAL_OR_KEYWORD
        ]
        self._required = {
            parameter.name
            for parameter in parameters
            if parameter.default is Parameter.empty and parameter.kind not in _STARRED
        }
        self.returns_value = hints.get("return") not in _RETURNS_NOTHING

    # -- Arguments -----------------------------------------------------------------------------------------------------

    def dump(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Return the payload for a call with these arguments. Raises ``TypeError`` if they do not fit."""
        if self._is_plain and len(args) <= len(self._by_position):
            payload = {}
            name = ""
            try:
                for (name, dump), value in zip(self._by_position, args, strict=False):
                    payload[name] = dump(value)
                for name, value in kwargs.items():
                    if name not in self._converters:
                        break
                    payload[name] = self._converters[name].dump(value)
            except (Misfit, RecursionError) as error:
                raise self._refuse(name, error) from error.__cause__
            if len(payload) == len(args) + len(kwargs) and payload.keys() >= self._required:
                return payload
        return self._dump_bound(args, kwargs)

    def _dump_bound(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Do what ``dump`` does, for all signatures and with an error that says which argument is wrong."""
        try:
            arguments = self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            hint = "; options of the job go through using()" if "unexpected keyword" in str(error) else ""
            raise TypeError(f"{self._shown}: {error}{hint}") from None
        try:
            for name, value in arguments.items():
                arguments[name] = self._converters[name].dump(value)
        except (Misfit, RecursionError) as error:
            raise self._refuse(name, error) from error.__cause__
        return arguments

    def _refuse(self, name: str, error: Misfit | RecursionError) -> TypeError:
        """Return the error for a value that cannot be stored."""
        if isinstance(error, RecursionError):
            error = Misfit("nested too deep, or it contains itself")
        return TypeError(f"{self._task}: {name}{error.path}: {error.text}")

    def load(self, payload: Any) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the arguments in a payload. Raises ``TypeError`` if they do not fit this version of the function."""
        if self._is_called_by_name:
            loads = self._loads
            try:
                return (), {name: loads[name](value) for name, value in payload.items()}
            except (KeyError, AttributeError, Misfit):
                # Go on, to find out what is wrong.
                pass
        return self._load_bound(payload)

    def _load_bound(self, payload: Any) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Do what ``load`` does, for all signatures and with an error that says what does not fit."""
        if type(payload) is not dict:
            raise PayloadMismatch(
                f"{self._task}: the payload must be an object with the parameters, got {payload!r:.80}"
            )
        arguments = {}
        for name, value in payload.items():
            if name not in self._loads:
                raise TypeError(f"{self._shown} has no parameter {name!r}")
            try:
                arguments[name] = self._loads[name](value)
            except Misfit as misfit:
                raise PayloadMismatch(f"{self._task}: {name}{misfit.path}: {misfit.text}") from misfit.__cause__
        missing = self._required - arguments.keys()
        if missing:
            raise TypeError(f"{self._shown}: missing a required argument: {', '.join(sorted(missing))}")
        bound = inspect.BoundArguments(self._signature, arguments)
        bound.apply_defaults()
        return bound.args, bound.kwargs

    # -- Results -------------------------------------------------------------------------------------------------------

    def dump_result(self, value: Any) -> Any:
        """Return the plain JSON value of a result. Raises ``TypeError`` if it is not what the annotation says."""
        try:
            return self._result.dump(value)
        except (Misfit, RecursionError) as error:
            raise self._refuse("the result", error) from error.__cause__

    def load_result(self, value: Any) -> Any:
        """Return the result. Raises ``TypeError`` if the stored one is not what the annotation says."""
        try:
            return self._result.load(value)
        except Misfit as misfit:
            raise TypeError(f"{self._task}: the result{misfit.path}: {misfit.text}") from misfit.__cause__


def _annotation(parameter: Parameter, hint: Any) -> Any:
    """Return the type of what the function gets: ``*names`` is a tuple, and ``**options`` a dict."""
    is_unpacked = get_origin(hint) is Unpack or getattr(hint, "__unpacked__", False)
    if isinstance(hint, ParamSpecArgs | ParamSpecKwargs) or (
        is_unpacked and parameter.kind is Parameter.VAR_POSITIONAL
    ):
        # The parameters of another function, as a decorator has them.
        hint = Any
    if parameter.kind is Parameter.VAR_POSITIONAL:
        return tuple[hint, ...]
    if parameter.kind is Parameter.VAR_KEYWORD:
        return get_args(hint)[0] if get_origin(hint) is Unpack else dict[str, hint]
    return hint


def _read_hints(task: str, function: Callable[..., Any]) -> dict[str, Any]:
    try:
        return get_type_hints(function, include_extras=True)
    except Exception as error:
        raise TypeError(
            f"the annotations of the task {task} cannot be read: {error}. Define their types at the top level of a "
            "module, and import them outside of `if TYPE_CHECKING:`"
        ) from error
