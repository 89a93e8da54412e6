"""What a value means that an operator has typed for an argument, where `1.10` may be text, a float or a decimal."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from decimal import Decimal
from typing import Any

from rota.serialization.arguments import TypedIn, find_argument
from rota.serialization.tags import read_spelling, tag_of


def meanings(typed: TypedIn, old: Any) -> list[Any]:
    """Return the values that could be stored in place of `old`, starting with the one that keeps its type."""
    text, value = typed
    plain = [value] if isinstance(value, str) else [value, text]
    if value is None or isinstance(value, list | dict):
        return plain
    tag, spelling = tag_of(old), plain[-1]
    if isinstance(old, str) or tag == "__str__":
        return plain[::-1]
    if tag is not None and read_spelling(tag, spelling) is not None:
        return [{tag: spelling}, *plain]
    return plain


def drops_tag(typed: TypedIn, old: Any, new: Any) -> bool:
    """Return whether a value would silently change a tagged type, as `tomorrow` would turn a date into text."""
    is_explicit = typed.value is None or typed.text.lstrip().startswith(('"', "[", "{"))
    is_kept = tag_of(new) == tag_of(old) or (tag_of(old), type(new)) in (("__str__", str), ("__float__", float))
    return tag_of(old) is not None and not is_explicit and not is_kept


def loses_digits(typed: TypedIn, new: Any) -> bool:
    """Return whether `new` is a float that is not the number which was typed."""
    return type(new) is float and Decimal(repr(new)) != Decimal(typed.text)


def with_exact_decimals(typed: TypedIn, new: Any, received: Any) -> Any:
    """Return `new` with the typed digits in place of each float that the task would receive as a `Decimal`."""
    return _restore(new, json.loads(typed.text, parse_float=str), received) if _has_float(new) else new


def _has_float(value: Any) -> bool:
    members = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return type(value) is float or any(map(_has_float, members))


def _restore(value: Any, digits: Any, received: Any) -> Any:
    if getattr(received, "__pydantic_root_model__", False):
        received = received.root
    if isinstance(value, dict):
        if isinstance(received, Mapping):
            by_text = {str(key): member for key, member in received.items()}
            # Keys such as enums are not spelled as they were typed, but they keep their order.
            received = dict(zip(value, received.values(), strict=False)) | by_text
        return {key: _restore(value[key], digits[key], find_argument(received, key)) for key in value}
    if isinstance(value, list) and isinstance(received, Collection) and received:
        items = list(received)  # A set may have fewer, but they all have one type.
        return [_restore(item, digits[n], items[min(n, len(items) - 1)]) for n, item in enumerate(value)]
    return digits if type(value) is float and isinstance(received, Decimal) else value
