"""The conformance suite: the behaviour required of every engine.

To run it on an engine, import it into a test module and define the store URL:

    import pytest
    from conformance.suite import *

    @pytest.fixture
    def rota_url(tmp_path):
        return f"my://{tmp_path}/store"

`rota_url` is the URL of an empty store that only one test uses. A second store with this URL has the same jobs. Each
test runs with `rota.open` and with `rota.aopen`. The end of its docstring names the clauses of the
contract that it proves, and `pytest -k Q5` runs the tests of one clause. The suite needs pytest.
"""

from __future__ import annotations

import re
from importlib import import_module
from pkgutil import iter_modules
from typing import Any

from conformance.suite import fixtures

_CLAUSES = re.compile(r"Contract: ([A-Z]\d*(?:, [A-Z]\d*)*)\.\Z")


def clauses_of(test: Any) -> list[str]:
    """Return the clauses that a test names at the end of its docstring."""
    named = _CLAUSES.search(test.__doc__ or "")
    return named[1].split(", ") if named else []


def _tests() -> dict[str, Any]:
    tests: dict[str, Any] = {}
    for module in iter_modules(__path__):
        for name, test in vars(import_module(f"{__name__}.{module.name}")).items():
            if name.startswith("test_"):
                if name in tests:
                    raise ImportError(f"two tests have the name {name}")
                tests[name] = test
                # pytest -k finds the attributes of a test function.
                vars(test).update(dict.fromkeys(clauses_of(test)))
    return tests


_exported = _tests() | {name: getattr(fixtures, name) for name in fixtures.__all__}
globals().update(_exported)
__all__ = sorted(_exported)
