"""Recognizing values that are plain JSON data of their annotated type.

Most calls pass only IDs, names and a few options. JSON cannot change those, so they need no round trip. A program that
enqueues nothing else never imports pydantic, which would be a fifth of the time until its first enqueue.
"""

import math
import sys
from types import NoneType
from typing import Any, Union, get_args, get_origin

from rota.serialization.tags import RESERVED_KEYS
from rota.utils.validation import is_utf8

SHORT_BYTES = 1024
# pydantic is faster for a larger value. The limit also ends the walk of a value that contains itself.
_MAX_PARTS = 40
_SCALARS = (str, int, float, bool, NoneType)

type Shape = dict[type, Shape | None]
"""The exact types that a value may have, each with the shape of its items if it is a container."""

_KEY: Shape = {str: None}
_ANY: Shape = dict.fromkeys(_SCALARS)
_ANY |= {list: _ANY, dict: _ANY}


def shape_of(annotation: Any) -> Shape:
    """Describe an annotation that is made only of JSON's own types. For any other, the shape is empty."""
    if annotation is Any:
        return _ANY
    if any(annotation is scalar for scalar in _SCALARS):
        return {annotation: None}
    kind, arguments = get_origin(annotation) or annotation, get_args(annotation)
    if kind is Union:
        shapes = [shape_of(member) for member in arguments]
        merged = {kind: items for shape in shapes for kind, items in shape.items()}
        return merged if all(shapes) and len(merged) == len(shapes) else {}
    if (kind is list or kind is dict) and not arguments:
        return {kind: _ANY}
    if (kind is list and len(arguments) == 1) or (kind is dict and len(arguments) == 2 and arguments[0] is str):
        return {kind: items} if (items := shape_of(arguments[-1])) else {}
    return {}


def is_plain(value: Any, shape: Shape) -> bool:
    """Return whether a value has this shape, and is either a scalar or a small container."""
    kind = type(value)
    if kind not in shape:
        return False
    if kind is str:
        return is_utf8(value)
    if kind is float:
        # pydantic spells smaller numbers differently, and a schedule whose text differs counts as changed.
        return bool(value == 0 or 1e-4 <= abs(value) < math.inf)
    return _is_small_and_plain(value, shape) if kind is list or kind is dict else True


def _is_small_and_plain(container: Any, shape: Shape) -> bool:
    pending: list[tuple[Any, Any]] = [(container, shape)]
    for part, allowed in pending:
        kind = type(part)
        if kind is not list and kind is not dict:
            if not is_plain(part, allowed) or sys.getsizeof(part) > SHORT_BYTES:
                return False
        elif kind not in allowed or len(pending) + len(part) > _MAX_PARTS:
            return False
        elif kind is list:
            pending += [(item, allowed[list]) for item in part]
        elif RESERVED_KEYS.isdisjoint(part):
            pending += [(key, _KEY) for key in part] + [(item, allowed[dict]) for item in part.values()]
        else:
            return False
    return True
