"""Inspects a value level by level instead of part by part, so that the loops run in C.

A payload is usually many records of one shape. Their parts of one type and depth form a column, which a few calls can
measure, check and compare. Columns have no paths, so an outline explains nothing: it only proves that the usual value
needs no `Survey`, no tags and no `check_unchanged`. For any other value, those walks decide.
"""

from __future__ import annotations

import dataclasses
import math
from collections import defaultdict
from collections.abc import Collection
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from itertools import chain
from operator import attrgetter
from typing import Any
from uuid import UUID

import pydantic

from rota.serialization.codecs import MAX_DEPTH, MAX_PAYLOAD_BYTES
from rota.serialization.nested import is_table
from rota.serialization.tags import RESERVED_KEYS
from rota.utils.validation import is_utf8

_FIXED_SIZE = frozenset({date, timedelta, UUID})


class _Unusual(Exception):
    """The value is too large or too deep, or has a part that `==` may not compare exactly."""


class Outline:
    """A value's columns. Values with equal `columns` have the same types and contents throughout.

    Attributes:
        needs_tags: Whether `tags.tag` might change some part.
        models: The value's pydantic models, by class.
    """

    def __init__(self) -> None:
        self.columns: list[list[Any]] = []
        self.needs_tags = False
        self.models: defaultdict[type[pydantic.BaseModel], list[Any]] = defaultdict(list)
        self._size = 0

    @classmethod
    def of(cls, value: Any) -> Outline | None:
        """Return the outline of a value, or `None` for an unusual one."""
        outline, level = cls(), [value]
        try:
            for _ in range(MAX_DEPTH - 1):
                if not (level := outline._add_level(level)):
                    return outline
        except _Unusual, AttributeError:  # A dataclass may lack the value of a field.
            pass
        return None

    def _add_level(self, level: list[Any]) -> list[Any]:
        """Record the parts at one depth, and return their members."""
        self.columns.append(list(map(type, level)))
        by_type = defaultdict(list)
        for part in level:
            by_type[type(part)].append(part)
        members = []
        for kind, column in by_type.items():
            members += self._add_column(kind, column)
        return members

    def _add_column(self, kind: type, column: list[Any]) -> list[Any]:
        if kind is dict:
            self._add_lengths(column)
            keys = list(chain.from_iterable(column))
            if set(map(type, keys)) <= {str}:
                self._add_scalars(str, keys)
                self.needs_tags |= not RESERVED_KEYS.isdisjoint(keys)
                keys = []
            self.needs_tags |= bool(keys)
            return [*keys, *chain.from_iterable(map(dict.values, column))]
        if kind is list or kind is tuple:
            self._add_lengths(column)
            self.needs_tags |= kind is tuple
            return list(chain.from_iterable(column))
        if issubclass(kind, pydantic.BaseModel):
            if is_table(kind) or kind.__private_attributes__ or any(map(attrgetter("__pydantic_extra__"), column)):
                raise _Unusual
            self.models[kind] += column
            self.columns.append(list(map(attrgetter("__pydantic_fields_set__"), column)))
            return list(map(vars, column))
        if dataclasses.is_dataclass(kind) and not issubclass(kind, Enum | Collection):
            fields = dataclasses.fields(kind)
            self._charge(2 * len(fields) * len(column))
            return [member for field in fields for member in map(attrgetter(field.name), column)]
        self._add_scalars(kind, column)
        return []

    def _add_lengths(self, containers: list[Any]) -> None:
        self.columns.append(lengths := list(map(len, containers)))
        self._charge(2 * sum(lengths))

    def _add_scalars(self, kind: type, column: list[Any]) -> None:
        if kind is str:
            self._charge(sum(map(len, column)))
            self.needs_tags |= not is_utf8("".join(column))
        elif kind is int:
            self._charge(sum(map(int.bit_length, column)) >> 2)
        elif kind is float:
            self.needs_tags |= not all(map(math.isfinite, column))
        elif kind is not bool and kind is not type(None):
            self.needs_tags = True
            if kind is datetime or kind is time:
                column = [(part.isoformat(), part.tzinfo is None) for part in column]  # `==` ignores the UTC offset.
            elif kind is Decimal:
                column = list(map(str, column))
                self._charge(sum(map(len, column)))
            elif issubclass(kind, Enum):
                column = list(map(id, column))
            elif kind not in _FIXED_SIZE:
                raise _Unusual
        self.columns.append(column)

    def _charge(self, size: int) -> None:
        """Give up before a level is copied. That also ends the walk of a value that contains itself."""
        self._size += size
        if self._size > MAX_PAYLOAD_BYTES:
            raise _Unusual
