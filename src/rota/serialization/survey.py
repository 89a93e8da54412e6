"""The typed encoder's first walk, which finds a value's models, and stops early if the value is too large."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import chain
from typing import Any
from uuid import UUID

import pydantic

from rota.serialization.budget import MAX_SHRINKAGE, SMALL, FindBudget
from rota.serialization.nested import TABLE_PROBLEM, check_depth, children, is_table
from rota.serialization.paths import Path, ValidationError, format_path

_FIXED_SIZE = frozenset({type(None), bool, float, date, datetime, time, timedelta, UUID})


class Survey:
    """Walks a value without copying it. An object that occurs twice is charged twice, because JSON repeats it.

    Attributes:
        models: Every pydantic model in the value, with its formatted path.

    Raises:
        PayloadTooLarge: If the budget is spent.
        ValidationError: If the value is nested too deeply, or has an iterator or a table model.
    """

    def __init__(self, value: Any, find_budget: FindBudget) -> None:
        self.models: list[tuple[str, pydantic.BaseModel]] = []
        self._find_budget = find_budget
        self._allowed = SMALL
        self._spent: float = 0
        self._visit(value, (), 1)

    def _charge(self, size: float) -> None:
        self._spent += size
        if self._spent > self._allowed:
            budget = self._find_budget()
            self._allowed = budget.size
            if self._spent > self._allowed:
                raise budget.exceeded()

    def _visit(self, value: Any, path: Path, weight: float) -> None:
        check_depth(path)
        if isinstance(value, dict):
            self._charge(weight * 2 * len(value))
            self._visit_all(chain(enumerate(value), value.items()), path, weight)  # The keys, then the values.
        elif isinstance(value, (list, tuple, deque, set, frozenset)):
            self._charge(weight * 2 * len(value))
            self._visit_all(enumerate(value), path, weight)
        elif isinstance(value, pydantic.BaseModel):
            self._visit_model(value, path, weight)
        elif (fields := children(value)) is not None:
            self._charge(weight * 2 * len(fields))
            self._visit_all(fields.items(), path, weight)
        elif isinstance(value, Decimal):
            self._charge(weight * len(str(value)))
        elif isinstance(value, (Sequence, Set, Mapping)):
            self._charge(weight * len(value))
        elif isinstance(value, Iterator) and weight == 1:  # pydantic would exhaust it, and it may be endless.
            problem = f"{type(value).__name__} would arrive as list: convert it to list, since it can be read only once"
            raise ValidationError(path, problem)

    def _visit_all(self, members: Iterable[tuple[Any, Any]], path: Path, weight: float) -> None:
        size = 0
        for key, member in members:
            kind = type(member)
            if kind is str:
                size += len(member)
            elif kind is int:
                size += member.bit_length() >> 2
            elif kind not in _FIXED_SIZE:
                self._visit(member, (*path, key), weight)
        if size:
            self._charge(weight * size)

    def _visit_model(self, model: pydantic.BaseModel, path: Path, weight: float) -> None:
        if is_table(type(model)):  # The schema does not reveal a row that is annotated as `Any` or as its base class.
            raise ValidationError(path, TABLE_PROBLEM.format(type(model).__name__))
        self.models.append((format_path(path), model))
        given = model.model_fields_set
        members = (children(model) or {}).items()
        self._charge(weight * 2 * len(given))
        self._visit_all([member for member in members if member[0] in given], path, weight)
        # Defaults and private attributes are not stored, unless they have been changed in place.
        if others := [member for member in members if member[0] not in given and member[1] is not None]:
            self._visit_all(others, path, min(weight, 1 / MAX_SHRINKAGE))
