"""Support for `typing.TypedDict` on Python 3.11, where pydantic accepts only the one from `typing_extensions`."""

from __future__ import annotations

import dataclasses
from contextlib import suppress
from typing import Any, NotRequired, Required, get_args, get_origin, get_type_hints, is_typeddict

import typing_extensions


def add_schemas(annotation: Any, seen: set[type]) -> None:
    """Give a pydantic schema to every `typing.TypedDict` that an annotation refers to."""
    for argument in get_args(annotation):
        add_schemas(argument, seen)
    cls = get_origin(annotation) or annotation
    if not isinstance(cls, type) or cls in seen or not (dataclasses.is_dataclass(cls) or issubclass(cls, dict | tuple)):
        return
    seen.add(cls)
    with suppress(NameError):  # pydantic reports types that it cannot use.
        fields = get_type_hints(cls, include_extras=True)
        if is_typeddict(cls) and not hasattr(cls, "__get_pydantic_core_schema__"):
            _add_schema(cls, fields)
        for field in fields.values():
            add_schemas(field, seen)


def _add_schema(cls: Any, fields: dict[str, Any]) -> None:
    optional = {
        name: NotRequired[fields[name]]
        for name in cls.__optional_keys__
        if get_origin(fields[name]) not in (Required, NotRequired)
    }
    backport = typing_extensions.TypedDict(cls.__name__, fields | optional)  # type: ignore[misc]
    cls.__get_pydantic_core_schema__ = staticmethod(lambda source, handler: handler.generate_schema(backport))
