"""The member in which the typed serializer describes a value's unset fields. Reading it does not need pydantic."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any

UNSET = "__unset__"
"""Lists, by each model's path, the fields that are stored although the caller did not set them, such as a generated ID.

It is written first, so that a reader does not have to search a large payload for it.
"""
DEFAULTS = "defaults"
"""The key in `UNSET` for the defaults of fields that were left out. No path looks like it, so older readers skip it."""
VALUE = "__value__"
"""Wraps a value that needs an `UNSET` member, but is not a JSON object or has one of these names among its keys."""

START = f'{{"{UNSET}":'
"""How a text begins if it has the member in its place."""

_match_start = re.compile(rf"{re.escape(START)} ?(?=\{{)").match
_match_next = re.compile(rf', ?(?:("{VALUE}":)|(?="))').match
_decoder = json.JSONDecoder()


def attach(unset: dict[str, Any], data: Any) -> Any:
    """Return JSON data with its `UNSET` member, if that has any content."""
    if not unset:
        return data
    is_plain_object = isinstance(data, dict) and UNSET not in data and VALUE not in data
    return {UNSET: unset} | (data if is_plain_object else {VALUE: data})


def detach(stored: Any) -> tuple[dict[str, Any], Any]:
    """Undo `attach`."""
    if not isinstance(stored, dict) or not isinstance(unset := stored.get(UNSET), dict):
        return {}, stored
    members = {name: member for name, member in stored.items() if name != UNSET}
    return unset, members.get(VALUE, members)


def detach_from_text(text: str) -> tuple[dict[str, Any], str]:
    """Like `detach`, but parse only the `UNSET` member. Text that does not start with one is returned whole."""
    if start := _match_start(text):
        with suppress(ValueError, RecursionError):
            unset, end = _decoder.raw_decode(text, start.end())
            if text[end:] == "}":
                return unset, "{}"
            if (rest := _match_next(text, end)) and text.endswith("}"):
                return unset, text[rest.end() : -1] if rest[1] else "{" + text[rest.end() :]
    return {}, text


def without_defaults(stored: Any) -> Any:
    """Return a stored value without its recorded defaults, which only a replay needs."""
    unset, data = detach(stored)
    if DEFAULTS not in unset:
        return stored
    return attach({path: names for path, names in unset.items() if path != DEFAULTS}, data)
