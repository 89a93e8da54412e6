"""Walking the parts of a value."""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import pydantic

from rota.serialization.codecs import MAX_DEPTH
from rota.serialization.paths import Path, ValidationError, format_path

SCALARS = frozenset({str, int, float, bool, type(None)})
SEQUENCES = (list, tuple, deque)
TABLE_PROBLEM = "{} is a table model and cannot be stored: pass an ID instead, or a model without table=True"


def children(value: Any) -> Mapping[Any, Any] | None:
    """Return a container's items or an object's fields. Return None for values that are compared as a whole."""
    if isinstance(value, dict):
        return value
    if isinstance(value, SEQUENCES):
        return dict(enumerate(value))
    if isinstance(value, pydantic.BaseModel):
        fields = {name: vars(value).get(name) for name in type(value).__pydantic_fields__}
        return fields | (value.__pydantic_extra__ or {}) | (value.__pydantic_private__ or {})
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}
    return None


def each_child(value: Any) -> Iterable[tuple[Any, Any]]:
    """Like `children`, but return pairs, which saves copying a long sequence."""
    return enumerate(value) if isinstance(value, SEQUENCES) else (children(value) or {}).items()


def check_depth(path: Path) -> None:
    if len(path) >= MAX_DEPTH:
        raise ValidationError(path[:1], f"the value contains itself or is nested more than {MAX_DEPTH} levels deep")


def find_models(value: Any, path: Path = (), *, dataclasses_too: bool = False) -> Iterator[tuple[str, Any]]:
    """Yield every pydantic model nested in a value, with its formatted path."""
    check_depth(path)
    if isinstance(value, pydantic.BaseModel) or (dataclasses_too and dataclasses.is_dataclass(value)):
        yield format_path(path), value
    for key, child in each_child(value):
        if type(child) not in SCALARS:
            yield from find_models(child, (*path, key), dataclasses_too=dataclasses_too)


def find_objects(value: Any, data: Any, path: Path = ()) -> Iterator[tuple[Path, Any, dict[str, Any]]]:
    """Yield every model and dataclass in a value, with its path and the object in `data` that it was read from."""
    if isinstance(value, pydantic.RootModel):
        yield from find_objects(value.root, data, (*path, "root"))
        return
    if not isinstance(data, dict | list) or (members := children(value)) is None:
        return
    stored: Mapping[Any, Any] = data if isinstance(data, dict) else dict(enumerate(data))
    if isinstance(value, dict):
        if any(type(key) is not str for key in value):  # JSON has turned them into text, but kept their order.
            stored = dict(zip(value, stored.values(), strict=False))
    elif isinstance(data, dict):
        yield path, value, data
    for key, child in members.items():
        if type(child) not in SCALARS:
            yield from find_objects(child, stored.get(key), (*path, key))


def is_table(model: type) -> bool:
    """Return whether a pydantic model is a SQLModel class with `table=True`.

    Its rows lose data in ways that the round trip in `Serializer.encode` cannot detect. After a commit, SQLAlchemy
    removes a row's values from `__dict__`, which is where pydantic reads them. SQLModel does not validate rows, so the
    empty one would read back without an error, and seem unchanged. Relationships are not fields, so they would be lost
    even without a commit.
    """
    return "__mapper__" in vars(model)
