"""Building and inspecting pydantic's core schemas."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NewType, get_origin

import pydantic
from pydantic_core import CoreConfig, PydanticSerializationUnexpectedValue, core_schema

from rota.serialization import tags
from rota.serialization.nested import TABLE_PROBLEM, is_table

# Passed as configuration rather than per call, so that the user's pydantic models keep their own settings.
_CONFIG = pydantic.ConfigDict(strict=True, extra="forbid", ser_json_bytes="base64", val_json_bytes="base64")
CORE_CONFIG = CoreConfig(strict=True, extra_fields_behavior="forbid", ser_json_bytes="base64", val_json_bytes="base64")
# The members of a pydantic schema that hold user data or describe output, rather than nested types.
_OPAQUE_MEMBERS = frozenset({"default", "expected", "members", "metadata", "return_schema", "keys_schema"})
_NOT_WALKED = (_OPAQUE_MEMBERS - {"keys_schema"}) | {"serialization", "function", "computed_fields", "config"}
# Named in text, because freezegun replaces these classes in every module.
_DATE_TYPES = {
    "datetime.date": "date",
    "datetime.datetime": "datetime",
    "freezegun.api.FakeDate": "date",
    "freezegun.api.FakeDatetime": "datetime",
}


def build(annotation: Any) -> Any:
    """Return the schema with which values of a type are stored. Raise TypeError if they cannot be."""
    if (get_origin(annotation) or annotation) in (Callable, type):
        raise TypeError("functions and classes cannot be stored: pass a name instead")
    # TypeAdapter accepts no configuration for a bare dataclass, TypedDict or model.
    wrapped = NewType("wrapped", annotation)  # type: ignore[valid-newtype]
    try:
        schema = _build_schema(wrapped)
    except pydantic.PydanticSchemaGenerationError as error:
        raise TypeError(
            f"{type_name(annotation)} cannot be stored: pass an ID instead, or use a dataclass or pydantic model "
            "whose fields can be stored"
        ) from error
    except (pydantic.PydanticUserError, pydantic.PydanticUndefinedAnnotation) as error:
        raise TypeError(f"{type_name(annotation)} cannot be stored: {error.message}") from error
    _check_no_tables(schema)
    return _rewrite(_rewrite(schema, _iterable_as_list), _fail_fast)


def with_tags(schema: Any) -> Any:
    """Return a schema that tags the values which this one has no type for. Without any, return the schema itself."""
    tagging = []

    def add_tags(node: dict[str, Any]) -> Any:
        tagging.append(replacement := _add_tags(node))
        return replacement

    rewritten = _rewrite(schema, add_tags)
    return rewritten if any(tagging) else schema


def type_name(annotation: Any) -> str:
    """Return a type's name for use in messages."""
    return annotation.__name__ if isinstance(annotation, type) else repr(annotation)


def _build_schema(annotation: Any) -> Any:
    def build(config: pydantic.ConfigDict) -> Any:
        adapter = pydantic.TypeAdapter[Any](annotation, config=config)
        adapter.rebuild()
        return adapter.core_schema

    def recognize_dates(node: dict[str, Any]) -> Any:
        if "keys_schema" in node:
            node["keys_schema"] = _rewrite(node["keys_schema"], recognize_dates)
        if node.get("type") == "json-or-python":  # Its other branch checks instances of known types, such as Path.
            return node | {"json_schema": _rewrite(node["json_schema"], recognize_dates)}
        if node.get("type") != "is-instance":
            return None
        kind = _DATE_TYPES.get(f"{node['cls'].__module__}.{node['cls'].__name__}")
        if kind is None:
            raise unknown
        return {"type": kind}

    try:
        return build(_CONFIG)
    except pydantic.PydanticSchemaGenerationError as error:
        unknown = error
    # Under freezegun, pydantic knows either the real date types or their stand-ins, but never both.
    with warnings.catch_warnings(action="ignore"):
        return _rewrite(build(_CONFIG | {"arbitrary_types_allowed": True}), recognize_dates)


def walk(schema: Any, definitions: Mapping[str, Any] | None = None) -> Iterator[dict[str, Any]]:
    """Yield the nodes of a pydantic schema, and of the `definitions` that they refer to.

    Models that contain the same model share its schema, so the number of paths to a node can grow exponentially with
    its depth. Each node is therefore visited only once.
    """
    pending, visited = [schema], set()
    while pending:
        node = pending.pop()
        if type(node) in (list, tuple):
            pending += node
        elif isinstance(node, dict) and id(node) not in visited:
            visited.add(id(node))
            if not isinstance(node.get("type"), str):  # Fields or choices, by name.
                pending += node.values()
                continue
            yield node
            pending += [child for name, child in node.items() if name not in _NOT_WALKED]
            if definitions and "schema_ref" in node:
                pending.append(definitions[node["schema_ref"]])


def choices(union: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the schemas of a union's members, without their tags or labels."""
    members = union["choices"].values() if isinstance(union["choices"], dict) else union["choices"]
    return [member[0] if isinstance(member, tuple) else member for member in members]


def has_custom_serializer(schema: Any) -> bool:
    """Return whether the application's own code decides how some part of a value is stored, or that it is not."""
    for node in walk(schema):
        function = node.get("serialization", {}).get("function")
        package = (getattr(function, "__module__", None) or "").partition(".")[0]
        if node.get("serialization_exclude") or (function and package not in ("pydantic", "rota")):
            return True
    return False


def _check_no_tables(schema: Any) -> None:
    for node in walk(schema):
        if node["type"] == "model" and "cls" in node and is_table(node["cls"]):
            raise TypeError(TABLE_PROBLEM.format(node["cls"].__name__))


def _rewrite(node: Any, replace: Callable[[dict[str, Any]], Any]) -> Any:
    """Return a copy of a pydantic schema with the nodes that `replace` returns. Models keep their own format."""
    if type(node) in (list, tuple):
        return type(node)(_rewrite(child, replace) for child in node)
    if not isinstance(node, dict) or node.get("type") == "model":
        return node
    if replacement := replace(node):
        return replacement
    opaque = _OPAQUE_MEMBERS if isinstance(node.get("type"), str) else ()
    return {name: child if name in opaque else _rewrite(child, replace) for name, child in node.items()}


def _iterable_as_list(node: dict[str, Any]) -> Any:
    """Replace pydantic's "generator" schema for an `Iterable` with that of a list.

    pydantic would read the value back as a lazy iterator, which never equals what was sent. It also checks the items
    only as they are consumed, so in a union such as `str | Iterable[Part]`, that member would accept even a string.
    """
    return _rewrite(node | {"type": "list"}, _iterable_as_list) if node.get("type") == "generator" else None


def _fail_fast(node: dict[str, Any]) -> Any:
    """Stop validating a collection at its first wrong item. pydantic would build an error for each of them."""
    if node.get("type") in ("list", "tuple", "set", "frozenset", "dict") and not node.get("fail_fast"):
        return _rewrite(node | {"fail_fast": True}, _fail_fast)
    return None


def _add_tags(node: dict[str, Any]) -> Any:
    """Tag the values that a schema has no type for."""
    if node == {"type": "any"}:
        return _tagging_schema(node, object)
    members = [node.get(name, {"type": "any"}) for name in ("keys_schema", "values_schema")]
    if node.get("type") == "dict" and members == [{"type": "any"}] * 2:
        return _tagging_schema(node, dict)
    return None


def _tagging_schema(schema: Any, kind: type) -> Any:
    def write(value: Any) -> Any:
        if not isinstance(value, kind):
            raise PydanticSerializationUnexpectedValue(kind.__name__)  # A union then tries its next member.
        return tags.tag(value)

    def read(data: Any) -> Any:
        if not isinstance(value := tags.untag(data), kind):
            raise ValueError(f"expected a {kind.__name__}")
        return value

    serialization = core_schema.plain_serializer_function_ser_schema(write)
    inner = {name: member for name, member in schema.items() if name != "ref"}
    return core_schema.no_info_after_validator_function(read, inner, ref=schema.get("ref"), serialization=serialization)
