"""Reads the private names of a library, which any release may remove.

A default in place of a missing name would turn a guard off in silence, so these functions raise instead. The error is
not an `AttributeError`, which `hasattr` and properties would swallow.
"""

from __future__ import annotations

import inspect
import sys
from typing import Any


def read(library: str, owner: object, name: str) -> Any:
    """Return an attribute that always exists."""
    try:
        return getattr(owner, name)
    except AttributeError:
        raise _missing(library, name) from None


def check_used(library: str, name: str, *functions: Any) -> None:
    """Check an attribute that exists only at times, by finding its name in the functions that set or read it.

    One of them is enough, because instrumentation may have replaced the others.
    """
    for function in functions:
        code = getattr(inspect.unwrap(function), "__code__", None)
        if code and (name in code.co_names or name in code.co_consts):
            return
    raise _missing(library, name)


def _missing(library: str, name: str) -> RuntimeError:
    version = sys.modules[library.lower()].__version__
    return RuntimeError(
        f"{library} {version} has no {name!r}, a private name that Rota depends on: upgrade Rota, or install an "
        f"earlier version of {library}"
    )
