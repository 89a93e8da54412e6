"""Finding the stored members that pydantic would drop without an error.

Unless a model sets `extra`, it ignores the members that it does not know, and so do the dataclasses and `TypedDict`s
inside it. After a field is renamed, its stored value would vanish and the new field would take its default.

Validating with `extra="forbid"` quickly proves that the usual value has no such member. But an error proves nothing,
because that setting also overrides the models that chose to ignore or allow extras. So we then walk the stored JSON
along the schema. Wherever the user's own code reads or writes the JSON, the schema does not say what the members mean,
and we leave that part alone.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import combinations
from typing import Any, NamedTuple

from rota.serialization import schemas
from rota.serialization.paths import Path

_OBJECTS = ("model", "dataclass", "typed-dict")
_UNIONS = ("union", "tagged-union")
# The schemas that can take any JSON object.
_OPEN = frozenset({"any", "dict", "ordered-dict", "frozendict", "counter"})
_Node = dict[str, Any]


class UnknownMembers(NamedTuple):
    """The members of one JSON object that its class ignores."""

    path: Path
    cls: Any
    members: dict[str, Any]
    missing: list[str]
    """The fields without a stored value, which may be the new names of those members."""


class _Field(NamedTuple):
    name: str
    members: list[Any]
    """The members that may hold the field: its name and aliases."""
    schema: _Node
    is_required: bool
    is_stored: bool
    choices: list[Any] | None
    """The values of a `Literal` field."""

    def find_member(self, data: dict[str, Any]) -> Any:
        """Return the member that holds this field, if any. Raise `_NoMatch` if the field rules out the data."""
        for member in self.members:
            if member in data:
                if self.choices is not None and data[member] not in self.choices:
                    raise _NoMatch
                return member
        if self.is_required and self.is_stored:
            raise _NoMatch
        return None


class _Shape(NamedTuple):
    fields: list[_Field]
    known_members: set[Any]


class _NoMatch(Exception):
    """The data cannot be of this type, so in a union, it belongs to another member."""


class MemberFinder:
    """Finds the unknown members in stored values of one type.

    Attributes:
        is_needed: Whether any class in the type would drop a member.
        dataclasses: The dataclasses that would.
        can_forbid: Whether `extra="forbid"` accepts the usual value, and no value with an unknown member.
        may_forbid_change_value: Whether a value that passes with that setting can differ from the one without it.
    """

    def __init__(self, schema: _Node) -> None:
        nodes = list(schemas.walk(schema))
        self._schema = schema
        self._definitions: dict[str, _Node] = {node["ref"]: node for node in nodes if node.get("ref")}
        self._skipped = {id(node) for node in nodes if _has_own_format(node)}
        self._shapes = {id(node): _shape(node) for node in nodes if node["type"] in _OBJECTS}
        lenient = [node for node in nodes if node["type"] in _OBJECTS and _drops_members(node)]
        self.is_needed = bool(lenient)
        self.dataclasses = {node["cls"] for node in lenient if node["type"] == "dataclass"}
        # A collection without such a class matters only if it can tell which member of a union the data belongs to.
        if lenient and not any(self._can_drop(node) for node in nodes if node["type"] in _UNIONS):
            self._skipped |= {
                id(node) for node in nodes if node["type"] in ("list", "dict") and not self._can_drop(node)
            }
        rivals = (each for node in nodes if node["type"] == "union" for each in schemas.walk(node, self._definitions))
        self.can_forbid = not any(map(_defeats_forbid, nodes)) and not any(map(_miscounts_members, rivals))
        self.may_forbid_change_value = any(self._depends_on_forbid(node) for node in nodes)

    def _can_drop(self, node: _Node) -> bool:
        return any(each["type"] in _OBJECTS and _drops_members(each) for each in schemas.walk(node, self._definitions))

    def _depends_on_forbid(self, node: _Node) -> bool:
        if node["type"] not in ("union", "function-wrap"):
            return False
        if not any(each["type"] in _OBJECTS for each in schemas.walk(node, self._definitions)):
            return False
        if node["type"] == "function-wrap":
            return _is_users(node["function"]["function"])  # It may catch the error.
        rivals = [choice for choice in schemas.choices(node) if self._kinds(choice) & {*_OBJECTS, *_OPEN}]
        # Among classes, pydantic prefers the one that uses most of the data, which is the same one either way. But a
        # dict's members do not count, so it can lose to a class that drops some of them.
        if node.get("mode") != "left_to_right" and not self._kinds(node) & _OPEN:
            return False
        return not all(_have_distinct_tags(*pair) for pair in combinations(map(self._tags, rivals), 2))

    def _kinds(self, node: _Node) -> set[str]:
        nodes = schemas.walk(node, self._definitions)
        return {"any" if _has_own_format(each) else each["type"] for each in nodes}

    def _tags(self, node: _Node) -> dict[str, list[Any]]:
        """Return the values of a class's `Literal` fields."""
        shape = self._shapes.get(id(self._definitions[node["schema_ref"]] if "schema_ref" in node else node))
        return {field.name: field.choices for field in shape.fields if field.choices} if shape else {}

    def find(self, data: Any) -> list[UnknownMembers]:
        """Return the unknown members in JSON data that has passed validation."""
        with suppress(_NoMatch):
            return list(self._find(self._schema, data, ()))
        return []

    def _find(self, node: _Node, data: Any, path: Path) -> Iterator[UnknownMembers]:
        kind = node["type"]
        if not isinstance(data, dict | list) or id(node) in self._skipped or kind == "any":
            return
        if kind in _UNIONS:
            yield from self._find_in_union(node, data, path)
        elif node.get("root_model"):
            yield from self._find(node["schema"], data, (*path, "root"))
        elif kind in _OBJECTS:
            yield from self._find_in_object(node, data, path)
        elif inner := self._unwrap(node):
            yield from self._find(inner, data, path)
        else:
            for key, schema in _item_schemas(node, data):
                if isinstance(data[key], dict | list):
                    yield from self._find(schema, data[key], (*path, key))

    def _unwrap(self, node: _Node) -> _Node | None:
        """Return the schema that reads the JSON, for a node that only adds something to it, such as a default."""
        if node["type"] == "definition-ref":
            return self._definitions[node["schema_ref"]]
        names = ("json_schema", "lax_schema", "arguments_schema" if node["type"] == "call" else "schema")
        candidates: list[_Node] = [node[name] for name in names if name in node] or node.get("steps", [])
        return candidates[0] if candidates else None

    def _find_in_union(self, node: _Node, data: Any, path: Path) -> list[UnknownMembers]:
        """Like pydantic, prefer the member of a union that uses most of the data."""
        outcomes = []
        for choice in schemas.choices(node):
            with suppress(_NoMatch):
                if not (found := list(self._find(choice, data, path))):
                    return []
                outcomes.append(found)
        if not outcomes:
            raise _NoMatch
        return min(outcomes, key=lambda found: sum(len(unknown.members) for unknown in found))

    def _find_in_object(self, node: _Node, data: Any, path: Path) -> Iterator[UnknownMembers]:
        if (shape := self._shapes[id(node)]) is None:
            return
        if not isinstance(data, dict):
            raise _NoMatch
        missing = []
        for field in shape.fields:
            if (member := field.find_member(data)) is None:
                missing += [field.name] if field.is_stored else []
            elif isinstance(data[member], dict | list):
                yield from self._find(field.schema, data[member], (*path, field.name))
        if names := data.keys() - shape.known_members:
            if _extra(node) == "forbid":
                raise _NoMatch
            if _drops_members(node):
                yield UnknownMembers(path, node.get("cls"), {name: data[name] for name in sorted(names)}, missing)


def _item_schemas(node: _Node, data: Any) -> Sequence[tuple[Any, _Node]]:
    """Return the key and the schema of each item in a container."""
    anything: _Node = {"type": "any"}
    if isinstance(data, dict):
        if "dict" not in node["type"] and node["type"] != "counter":
            raise _NoMatch
        return [(key, node.get("values_schema", anything)) for key in data]
    if node["type"] in ("named-tuple", "arguments"):  # pydantic has described a NamedTuple in both ways.
        positions = [field["schema"] for field in node.get("fields") or node.get("arguments_schema", ())]
    elif node["type"] == "tuple":
        positions = node["items_schema"]
        if (index := node.get("variadic_item_index")) is not None:
            repeats = len(data) - len(positions) + 1
            positions = [*positions[:index], *[positions[index]] * repeats, *positions[index + 1 :]]
    elif node["type"] in ("list", "set", "frozenset", "deque", "generator"):
        positions = [node.get("items_schema", anything)] * len(data)
    else:
        raise _NoMatch
    return list(enumerate(positions[: len(data)]))


def _shape(node: _Node) -> _Shape | None:
    """Describe the JSON object that a class reads. Return None if its own code decides that."""
    if node.get("root_model"):
        return None
    while node["type"] not in ("model-fields", "dataclass-args", "typed-dict"):
        if "schema" not in node or _has_own_format(node := node["schema"]):
            return None
    declared = node["fields"]
    named = declared.items() if isinstance(declared, dict) else [(field["name"], field) for field in declared]
    fields = [_field(name, field) for name, field in named]
    computed = {field["property_name"] for field in node.get("computed_fields", ())}
    return _Shape(fields, computed.union(*(field.members for field in fields)))


def _field(name: str, field: _Node) -> _Field:
    alias = field.get("validation_alias") or name
    paths = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
    has_default = field["schema"]["type"] == "default"
    schema = field["schema"]["schema"] if has_default else field["schema"]
    if any(len(path) > 1 for path in paths):  # The member holds more than this field.
        schema = {"type": "any"}
    choices = [getattr(each, "value", each) for each in schema["expected"]] if schema["type"] == "literal" else None
    return _Field(
        name,
        members=[name, *(path[0] for path in paths)],
        schema={"type": "any"} if _has_own_format(field["schema"]) else schema,
        is_required=field.get("required", True) and not has_default,
        is_stored=not field.get("serialization_exclude") and field.get("init") is not False,
        choices=choices,
    )


def _extra(node: _Node) -> object:
    """Return what a class has chosen to do with unknown members. pydantic fills in "ignore" for a `TypedDict`."""
    own = node.get("extra_behavior")
    return own if own in ("allow", "forbid") else node.get("config", {}).get("extra_fields_behavior")


def _drops_members(node: _Node) -> bool:
    return _extra(node) is None


def _have_distinct_tags(first: dict[str, list[Any]], second: dict[str, list[Any]]) -> bool:
    return any(all(value not in second[name] for value in first[name]) for name in first.keys() & second.keys())


def _defeats_forbid(node: _Node) -> bool:
    """`OnErrorOmit` swallows the error, and a model's `Iterable` is validated only when it is consumed."""
    return node.get("on_error") in ("omit", "default") or node.get("type") == "generator" or _extra(node) == "allow"


def _miscounts_members(node: _Node) -> bool:
    """A union prefers the choice that uses most members, but pydantic's count omits these ways of reading one."""
    alias = node.get("validation_alias")
    return node.get("type") in ("named-tuple", "arguments") or isinstance(alias, list)


def _has_own_format(node: _Node) -> bool:
    """Return whether the user's code sees the JSON before the schema does, or writes it."""
    functions = [node.get("serialization", {}).get("function")]
    if node["type"] in ("function-before", "function-wrap", "function-plain"):
        functions.append(node["function"]["function"])
    is_plain = node["type"] == "function-plain"
    return is_plain or bool(node.get("custom_init")) or any(_is_users(function) for function in functions if function)


def _is_users(function: Any) -> bool:
    """Tell the user's functions from those with which pydantic handles types such as `Sequence` and `deque`."""
    while isinstance(function, functools.partial):
        function = function.func
    module = getattr(function, "__module__", None) or ""
    return not module.startswith("pydantic.") or module.endswith("_v1")  # That one wraps old-style validators.
