"""Recording the defaults of the model fields that a stored value leaves out, and restoring them.

A step's value must be the same in every run, even after a deployment has changed a default. Storing such fields like
the others would break rollouts, because a release that lacks a new field would refuse it. So they are recorded beside
the value, once for each class. The key is the path of the class's first instance, since a name would change when the
class is moved, or is imported from `__main__` by a child process.
"""

from __future__ import annotations

import copy
import dataclasses
import functools
import json
import weakref
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any

import pydantic
from pydantic.fields import FieldInfo
from pydantic_core import to_jsonable_python

from rota.serialization.codecs import JSON
from rota.serialization.nested import children, find_models, find_objects
from rota.serialization.paths import format_path

Model = type[pydantic.BaseModel]
EMPTY_FACTORIES = (list, dict, set)

# The earlier defaults that this process has restored, by class and field. A mark on the instance would not survive a
# copy, or being passed to a task.
_restored: weakref.WeakKeyDictionary[type, dict[str, dict[str, Any]]] = weakref.WeakKeyDictionary()


def record(value: Any) -> dict[str, dict[str, Any]]:
    """Return the defaults of a value's unset fields, as JSON data."""
    by_class: dict[Model, tuple[str, dict[str, Any]]] = {}
    for path, model in find_models(value):
        cls: Model = type(model)
        _, recorded = by_class.setdefault(cls, (path, {}))
        for name, data in _storable_defaults(cls).items():
            if name not in model.model_fields_set:
                recorded[name] = data
    return {path: copy.deepcopy(recorded) for path, recorded in by_class.values() if recorded}


def record_dataclasses(value: Any, data: Any, classes: Collection[type]) -> dict[str, dict[str, Any]]:
    """Like `record`, for the fields of these dataclasses that have their default.

    A dataclass does not know which fields were set, so it stores them all. The record tells a release that lacks such a
    field that it can drop the value, like one that a model has left out.
    """
    by_class: dict[type, tuple[str, dict[str, Any]]] = {}
    for path, owner, members in find_objects(value, data) if classes else ():
        if type(owner) in classes:
            _, recorded = by_class.setdefault(type(owner), (format_path(path), {}))
            for name, field in fields_of(owner).items():
                if name in members and name not in recorded and is_default(field, getattr(owner, name)):
                    recorded[name] = members[name]
    return {path: recorded for path, recorded in by_class.values() if recorded}


def fields_of(owner: Any) -> Mapping[str, Any]:
    """Return the fields of a model or dataclass, each with a `default` and a `default_factory`."""
    fields: Mapping[str, Any] | None = getattr(type(owner), "__pydantic_fields__", None)
    if fields is not None:
        return fields
    declared = dataclasses.fields(owner) if dataclasses.is_dataclass(owner) else ()
    return {field.name: field.default if isinstance(field.default, FieldInfo) else field for field in declared}


def is_default(field: Any, value: Any) -> bool:
    """Return whether a value is its field's constant or empty default."""
    return not value if field.default_factory in EMPTY_FACTORIES else (value == field.default) is True


def by_class(value: Any, recorded: Mapping[str, Any]) -> dict[Any, dict[str, Any]]:
    """Match recorded defaults with the classes of a value."""
    defaults: dict[Any, dict[str, Any]] = {}
    remaining = len(recorded)
    for path, owner in find_models(value, dataclasses_too=True) if recorded else ():
        if found := recorded.get(path):
            defaults[type(owner)] = found | defaults.get(type(owner), {})
            if not (remaining := remaining - 1):  # The paths are those of first instances, so they come early.
                break
    return defaults


def restore(value: Any, text: str, defaults: Mapping[Any, Mapping[str, Any]], validate: Callable[[str], Any]) -> Any:
    """Return a value with the recorded defaults in place of those that have changed. `text` is its JSON.

    The old default is put into the JSON, which is then validated again. Assigning it to the model would leave behind
    whatever its validators have derived from the new one. A default is skipped if it would not read back equal, for
    example because the field's type or limits have changed too.
    """
    restored: list[tuple[str, str]] = []
    for cls, recorded in defaults.items():
        for name, stored in recorded.items() if issubclass(cls, pydantic.BaseModel) else ():
            if _storable_defaults(cls).get(name, ...) == stored or name not in cls.model_fields:
                continue
            with suppress(Exception):  # The user's validators may raise anything.
                default, trial = _read(cls, name, stored), json.loads(text)
                paths = _fill_in(value, trial, cls, name, stored)
                models = dict(find_models(candidate := validate(filled := json.dumps(trial))))
                if paths and all(getattr(models[path], name) == default for path in paths):
                    value, text = candidate, filled
                    restored += [(path, name) for path in paths]
                    _restored.setdefault(cls, {}).setdefault(name, {})[json.dumps(stored)] = default
    models = dict(find_models(value)) if restored else {}
    for path, name in restored:
        models[path].model_fields_set.discard(name)
    return value


def is_restored(model: pydantic.BaseModel, name: str) -> bool:
    """Return whether a field is unset and has an earlier default, which `restore` has given it."""
    earlier = _restored.get(type(model), {}).get(name, {})
    return name not in model.model_fields_set and getattr(model, name) in list(earlier.values())


def has_restored_any() -> bool:
    return bool(_restored)


def _fill_in(value: Any, data: Any, cls: Model, name: str, stored: Any) -> list[str]:
    """Add a member wherever an instance of the class lacks it, and return their paths."""
    paths = []
    for path, model, members in list(find_objects(value, data)):
        if type(model) is cls and name not in model.model_fields_set and name not in members:
            members[name] = stored
            paths.append(format_path(path))
    return paths


@functools.lru_cache(maxsize=1024)
def _storable_defaults(cls: Model) -> dict[str, Any]:
    """Return, as JSON data, the defaults that read back equal and are not marked as private."""
    defaults = {}
    for name, field in cls.model_fields.items():
        if field.is_required() or field.exclude or not field.repr:
            continue
        if field.default_factory is None or field.default_factory in EMPTY_FACTORIES:  # Other values are stored anyway.
            with suppress(Exception):  # A default can be any object.
                default = field.get_default(call_default_factory=True)
                JSON.encode(data := to_jsonable_python(default, by_alias=False))
                if not _has_private_field(default) and _read(cls, name, data) == default:
                    defaults[name] = data
    return defaults


def _has_private_field(value: Any) -> bool:
    fields: Any = getattr(type(value), "__pydantic_fields__", {}).values()
    if dataclasses.is_dataclass(value):
        fields = [*fields, *dataclasses.fields(value)]
    is_private = any(not field.repr or getattr(field, "exclude", False) for field in fields)
    return is_private or any(map(_has_private_field, (children(value) or {}).values()))


def _read(cls: Model, name: str, data: Any) -> Any:
    """Convert a default by its bare type, because pydantic does not run a field's validators on its default either."""
    return _adapter(cls, name).validate_json(json.dumps(data), by_name=True)


@functools.lru_cache(maxsize=1024)
def _adapter(cls: Model, name: str) -> pydantic.TypeAdapter[Any]:
    annotation: Any = cls.model_fields[name].annotation
    return pydantic.TypeAdapter(annotation)
