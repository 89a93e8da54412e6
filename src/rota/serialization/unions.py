"""Noticing that a union has read a value as another of its members."""

from __future__ import annotations

from enum import Enum
from functools import cached_property
from typing import Any

from rota.serialization import schemas


class Unions:
    """The unions in a type. Their members may have the same JSON, and pydantic then picks the first that fits."""

    def __init__(self, schema: Any) -> None:
        self._schema = schema

    @cached_property
    def _classes(self) -> list[set[Any]]:
        """The classes that each union names, at any depth, as in `list[Refund] | list[Payment]`."""
        nodes = list(schemas.walk(self._schema))
        definitions = {node["ref"]: node for node in nodes if node.get("ref")}
        unions = [node for node in nodes if node["type"] in ("union", "tagged-union")]
        return [{cls for node in schemas.walk(union, definitions) for cls in _classes_of(node)} for union in unions]

    def __bool__(self) -> bool:
        return bool(self._classes)

    def describe_confusion(self, sent: Any, received: Any) -> str | None:
        """Describe the problem if a value has arrived as another class that one of the unions names."""
        kinds = {type(sent), type(received)}
        if len(kinds) == 1 or not any(kinds <= classes for classes in self._classes):
            return None
        if isinstance(sent, Enum) and isinstance(received, Enum):
            advice = "give the enums distinct values, or put each in a class with its own Literal field"
        else:
            advice = "give each class in the union a Literal field with its own value"
        return f"{type(sent).__name__} would arrive as {type(received).__name__}: {advice}"


def _classes_of(node: dict[str, Any]) -> list[Any]:
    match node["type"]:
        case "model" | "dataclass" | "enum" | "named-tuple":
            return [node["cls"]]
        case "call":  # A NamedTuple, in older versions of pydantic.
            return [node["function"]]
        case "typed-dict":
            return [dict]
        case "literal":
            return [type(value) for value in node["expected"] if isinstance(value, Enum)]
    return []
