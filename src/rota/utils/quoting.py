"""How error messages show a wrong value, which may be huge, or hold a password."""

from __future__ import annotations

import re
import reprlib
from collections.abc import Mapping

_LENGTH = 80
_WORD = re.compile(r"[a-z]{0,10}")

_short = reprlib.Repr()
_short.maxlevel = 3
_short.maxstring = _short.maxlong = _short.maxother = 4 * _LENGTH  # It shortens in the middle, which is cut off below.


def excerpt(value: object) -> str:
    """Return the start of a value's `repr`. A mapping is only named, because it may be a misplaced dict of settings."""
    if isinstance(value, Mapping):
        return f"a {type(value).__name__}"
    text = repr(value[: _LENGTH + 1]) if type(value) is str or type(value) is bytes else _short.repr(value)
    return text if len(text) <= _LENGTH else f"{text[:_LENGTH]}…"


def describe_setting(value: object) -> str:
    """Quote a number or a short word, such as a misspelled choice. Anything else may be a secret, so name its type."""
    if value is None or isinstance(value, int | float) or (isinstance(value, str) and _WORD.fullmatch(value)):
        return repr(value)
    return f"the class {value.__name__}" if isinstance(value, type) else f"a value of type {type(value).__name__}"
