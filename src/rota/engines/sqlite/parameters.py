"""Numbered parameters such as ``?2`` for versions of Python that warn about them.

Python 3.12.0 to 3.12.3 take them for named ones, so the values are passed by name there: "2" for ``?2``.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any, TypeVar

from rota.engines.base.statements import Statement, Steps, rewrite

T = TypeVar("T")

WARNS = (3, 12, 0) <= sys.version_info[:3] <= (3, 12, 3)


def start(steps: Steps[T]) -> Steps[T]:
    """Return the steps of an operation with values that this version of Python accepts."""
    return rewrite(steps, _name_values) if WARNS else steps


def _name_values(statement: Statement, values: Sequence[Any]) -> tuple[Statement, Any]:
    if "?1" not in statement.text:
        return statement, values
    return statement, [*map(_named, values)] if isinstance(values, list) else _named(values)


def _named(values: Sequence[Any]) -> Any:
    return {str(number): value for number, value in enumerate(values, 1)}
