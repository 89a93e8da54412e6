"""The values that have no parts: JSON's own, and those that are stored as text."""

from __future__ import annotations

import dataclasses
import enum
import functools
import math
import re
import uuid
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal, InvalidOperation
from typing import Any, NamedTuple

from rota._legacy.codecs import find_refused


class Misfit(Exception):
    """A value that an annotation does not allow, or that would not come back equal. ``path`` leads to it."""

    def __init__(self, text: str, path: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.path = path

    def inside(self, step: str) -> Misfit:
        """Put the step to an element in front of the path."""
        self.path = step + self.path
        return self


class Converter(NamedTuple):
    """How the values of one annotation are stored."""

    dump: Callable[[Any], Any]
    """Returns the plain JSON value. Raises ``Misfit``."""
    load: Callable[[Any], Any]
    """Returns the value of a plain JSON value. Raises ``Misfit``."""
    kinds: frozenset[type]
    """The types that its plain JSON values may have."""
    types: tuple[type, ...] = ()
    """The types of its values, as far as they are known."""
    rank: int = 0
    """In a union, stored values are read by the member with the lowest rank that accepts them."""


JSON_TYPES: frozenset[type] = frozenset({str, int, float, bool, type(None), list, dict})
SCALARS = frozenset({str, int, bool, type(None)})


# -- Messages ----------------------------------------------------------------------------------------------------------


def misfit(wanted: Any, value: Any) -> Misfit:
    wanted = wanted if isinstance(wanted, str) else name_of(wanted)
    return Misfit(f"expected {wanted}, got {value!r:.80}")


def name_of(type_: Any) -> str:
    """Return the name of a type for messages."""
    return "None" if type_ is type(None) else getattr(type_, "__qualname__", None) or str(type_)


def describe_refused(type_: Any) -> str:
    """Return why no value of this type can be stored, and what to do."""
    name = name_of(type_)
    text = f"a {name} cannot be stored"
    if type_ is tuple:
        return f"{text} without its types: pass a list, or annotate it with tuple[…]"
    if (
        (type_ in LEAVES and type_ is not object)
        or dataclasses.is_dataclass(type_)
        or (isinstance(type_, type) and issubclass(type_, enum.Enum))
    ):
        return f"{text} without its type: annotate it with {name}"
    if type_ in (set, frozenset):
        return f"{text}: pass a list"
    if type_ in (bytes, bytearray):
        return f"{text}: pass a text, such as its base64 form"
    if hasattr(type_, "__fspath__"):
        return f"{text}: pass its path as a str"
    return f"{text}; pass its id"


# -- Plain values ------------------------------------------------------------------------------------------------------


def _plain(type_: type, *others: type) -> Converter:
    """A type whose values are JSON values. A subclass such as a ``StrEnum`` comes back as the plain type."""
    accepted = (type_, *others)

    def dump(value: Any) -> Any:
        if type(value) not in accepted:
            value = to_plain(value)
        if type(value) is str:
            if not value.isascii():
                try:
                    value.encode()
                except UnicodeEncodeError:
                    raise Misfit(f"{value!r} has a lone surrogate") from None
        elif type(value) is float and not math.isfinite(value):
            raise Misfit(f"{value!r} is not a finite number")
        return value

    def to_plain(value: Any) -> Any:
        for one in accepted:
            if isinstance(value, one):
                return one.__str__(value) if one is str else one(value)
        raise misfit(type_, value)

    def load(value: Any) -> Any:
        if type(value) not in accepted:
            raise misfit(type_, value)
        return value

    return Converter(dump, load, frozenset(accepted), accepted, 2)


def _dump_anything(value: Any) -> Any:
    """Return a plain JSON value as it is. Its elements are checked, so that the error can name the place."""
    if type(value) not in SCALARS and (refused := find_refused(value)) is not None:
        raise Misfit(refused.why if refused.type is None else describe_refused(refused.type), refused.path)
    return value


def is_same(one: Any, other: Any) -> bool:
    """Return whether two values are equal, also if they have times in the hour that comes twice when clocks change.

    For these times, ``==`` is false if their zones are different objects.
    """
    if one == other:
        # The text of a time of day has no zone, only an offset.
        return not isinstance(one, time) or (one.tzinfo is None) is (other.tzinfo is None)
    if isinstance(one, datetime) and isinstance(other, datetime):
        return (one.utcoffset() is None) is (other.utcoffset() is None) and one - other == timedelta(0)
    if type(one) is not type(other):
        return False
    if isinstance(one, dict):
        return one.keys() == other.keys() and all(is_same(one[key], other[key]) for key in one)
    if isinstance(one, list | tuple):
        return len(one) == len(other) and all(map(is_same, one, other))
    # A msgspec Struct, a dataclass or a pydantic model. The last has these two beside its fields.
    names = (
        getattr(one, "__struct_fields__", ())
        or getattr(one, "__dataclass_fields__", ())
        or getattr(one, "__dict__", ())
    )
    return bool(names) and all(
        is_same(getattr(one, name, None), getattr(other, name, None))
        for name in (*names, "__pydantic_extra__", "__pydantic_private__")
    )


def _as_text(type_: type, write: Callable[[Any], str], read: Callable[[str], Any], rank: int = 0) -> Converter:
    """A type that is stored as text."""

    def dump(value: Any) -> str:
        if not isinstance(value, type_):
            raise misfit(type_, value)
        text = write(value)
        try:
            is_equal = is_same(read(text), value)
        except (ValueError, InvalidOperation):
            is_equal = False
        if not is_equal:
            raise Misfit(f"{value!r} would not come back equal from the text {text!r}")
        return text

    def load(value: Any) -> Any:
        if type(value) is str:
            try:
                return read(value)
            except (ValueError, InvalidOperation):
                pass
        raise misfit(f"the text of a {name_of(type_)}", value)

    return Converter(dump, load, frozenset({str}), (type_,), rank)


_DURATION = re.compile(
    r"(?P<sign>-?)P(?:(?P<days>\d+)D)?(?:T(?:(?P<hours>\d+)H)?(?:(?P<minutes>\d+)M)?(?:(?P<seconds>\d+(?:\.\d{1,6})?)S)?)?"
)


def _write_duration(value: timedelta) -> str:
    """Return the text of ISO 8601, such as ``P1DT30S``."""
    size = abs(value)
    fraction = f".{size.microseconds:06}" if size.microseconds else ""
    return f"{'-' if value < timedelta(0) else ''}P{size.days}DT{size.seconds}{fraction}S"


def _read_duration(text: str) -> timedelta:
    match = _DURATION.fullmatch(text)
    if match is None or text[-1] in "PT":
        raise ValueError(f"{text!r} is not a duration")
    sign, days, hours, minutes, seconds = match.groups()
    whole, _, fraction = (seconds or "0").partition(".")
    size = timedelta(
        days=int(days or 0),
        hours=int(hours or 0),
        minutes=int(minutes or 0),
        seconds=int(whole),
        microseconds=int(fraction.ljust(6, "0")),
    )
    return -size if sign else size


def convert_literal(values: tuple[Any, ...], where: str) -> Converter:
    # 1 == True, so the type is part of the value.
    stored = {(type(value), value): value.value if isinstance(value, enum.Enum) else value for value in values}
    loaded = {(type(plain), plain): value for (_, value), plain in stored.items()}
    if not all(kind in SCALARS for kind, _ in loaded):
        raise TypeError(f"{where}: {values!r} has values that JSON does not have")
    wanted = f"one of {', '.join(map(repr, values))}"

    def choose(choices: dict[tuple[type, Any], Any], value: Any) -> Any:
        try:
            return choices[type(value), value]
        except (KeyError, TypeError):
            raise misfit(wanted, value) from None

    return Converter(
        functools.partial(choose, stored), functools.partial(choose, loaded), frozenset(kind for kind, _ in loaded)
    )


def convert_enum(type_: type[enum.Enum], where: str) -> Converter:
    if issubclass(type_, enum.Flag) or any(type(member.value) not in (str, int) for member in type_):
        raise TypeError(f"{where}: {name_of(type_)} must be an Enum (no Flag) whose values are str or int")
    members = {(type(member.value), member.value): member for member in type_}

    def dump(value: Any) -> Any:
        if type(value) is not type_:
            raise misfit(type_, value)
        return value.value

    def load(value: Any) -> Any:
        if type(value) in (str, int):
            if (type(value), value) in members:
                return members[type(value), value]
            # Its ``_missing_`` may stand in for a member that is gone.
            with suppress(Exception):
                return type_(value)
        raise misfit(f"a value of {name_of(type_)}", value)

    return Converter(dump, load, frozenset(kind for kind, _ in members), (type_,))


# -- Types -------------------------------------------------------------------------------------------------------------


_null = _plain(type(None))
_anything = Converter(_dump_anything, lambda value: value, JSON_TYPES, (), 3)

LEAVES: dict[Any, Converter] = {
    str: _plain(str),
    # A bool is an int for type checkers, and comes back as a bool.
    int: _plain(int, bool),
    # An int comes back as the int that it is, exact beyond 2**53, too.
    float: _plain(float, int, bool),
    bool: _plain(bool),
    None: _null,
    type(None): _null,
    Any: _anything,
    object: _anything,
    datetime: _as_text(datetime, datetime.isoformat, datetime.fromisoformat, 1),
    date: _as_text(date, date.isoformat, date.fromisoformat),
    time: _as_text(time, time.isoformat, time.fromisoformat),
    timedelta: _as_text(timedelta, _write_duration, _read_duration),
    uuid.UUID: _as_text(uuid.UUID, str, uuid.UUID),
    Decimal: _as_text(Decimal, str, Decimal),
}
