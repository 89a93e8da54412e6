"""Recognizes a step that a deployment has renamed, which would otherwise repeat its effect."""

from __future__ import annotations

import functools
import hashlib
import sys
from collections.abc import Mapping
from typing import Any

from rota.model.checkpoints import split_digest

_SEPARATOR = ":"
_SCALARS = (str, int, float, bool, type(None))


def identify_call(arguments_digest: str, call: functools.partial[Any]) -> str | None:
    """Return a digest that only the same call can have, or None if the call may depend on anything else."""
    module, name = getattr(call.func, "__module__", None), getattr(call.func, "__name__", None)
    if not isinstance(module, str) or not isinstance(name, str):
        return None
    if getattr(sys.modules.get(module), name, None) is not call.func:
        return None  # A lambda, a closure or a method also depends on what it has captured.
    try:
        if not _is_plain(call.args) or not _is_plain(call.keywords):
            return None
    except RuntimeError:  # Deep nesting, or a concurrent change.
        return None
    path = f"{module.replace('__mp_main__', '__main__')}.{name}"  # A child process renames the main module.
    return arguments_digest + _SEPARATOR + hashlib.blake2b(path.encode(), digest_size=6).hexdigest()


def arguments_part(digest: str) -> str:
    """Return the digest of the arguments, whether or not `identify_call` has extended it."""
    return digest.partition(_SEPARATOR)[0]


def index_calls(stored: Mapping[str, str]) -> dict[str, list[str]]:
    """Return the keys of the stored steps, by the digest from `identify_call`."""
    index: dict[str, list[str]] = {}
    for key, value in stored.items():
        if key.startswith("step:") and (digest := split_digest(value)[0]) and _SEPARATOR in digest:
            index.setdefault(digest, []).append(key)
    return index


def _is_plain(value: Any) -> bool:
    if type(value) is dict:
        return all(type(key) is str and _is_plain(member) for key, member in value.items())
    return all(map(_is_plain, value)) if type(value) in (list, tuple) else type(value) in _SCALARS
