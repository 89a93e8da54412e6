"""Converts values to plain JSON values and back, as type annotations say (P3, P6).

``converter`` reads an annotation once. A value is accepted if it comes back equal. Structs and models are converted by
their own library, which is imported only when such a type is given.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import importlib
import types
from collections import abc
from collections.abc import Callable
from inspect import signature
from typing import (
    Annotated,
    Any,
    Literal,
    NotRequired,
    Required,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

from rota.core.codecs import JsonCodec
from rota.core.conversion.values import (
    JSON_TYPES,
    LEAVES,
    Converter,
    Misfit,
    convert_enum,
    convert_literal,
    describe_refused,
    is_same,
    misfit,
    name_of,
)

_Known = dict[Any, list[Converter]]
_json = JsonCodec()
_LISTS = (list, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable)
_DICTS = (dict, abc.Mapping, abc.MutableMapping)


def converter(annotation: Any, where: str) -> Converter:
    """Return the converter of an annotation.

    Raises ``TypeError`` if no value of this type can be stored. ``where`` names the place of the annotation.
    """
    return _converter(annotation, where, {})


def _converter(annotation: Any, where: str, known: _Known) -> Converter:
    """``known`` has the types that are being read, so that they may refer to themselves."""
    if isinstance(annotation, abc.Hashable) and annotation in LEAVES:
        return LEAVES[annotation]
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin in (Annotated, Required, NotRequired):
        return _converter(arguments[0], where, known)
    if origin is Literal:
        return convert_literal(arguments, where)
    if origin in (Union, types.UnionType):
        return _union([_converter(member, where, known) for member in arguments])
    if origin in _LISTS and arguments:
        return _list(_converter(arguments[0], f"{where}[]", known))
    if origin in _DICTS and arguments:
        return _dict(
            _converter(arguments[0], f"a key of {where}", known), _converter(arguments[1], where, known), where
        )
    if origin is tuple:
        return _tuple(arguments, where, known)
    if origin is None and isinstance(annotation, type):
        return _class(annotation, where, known)
    # The target of a ``NewType`` or of a ``type`` statement.
    target = getattr(annotation, "__supertype__", None) or getattr(annotation, "__value__", None)
    if target is not None:
        return _alias(annotation, target, where, known)
    if origin is not None:
        return _class(origin, where, known)
    if isinstance(annotation, str):
        raise TypeError(f"{where}: the annotation {annotation!r} is a text, not a type")
    # A type variable, for example, says nothing about how to store a value.
    return LEAVES[Any]


def _alias(alias: Any, target: Any, where: str, known: _Known) -> Converter:
    """The statement ``type Json = list[Json] | …`` may refer to itself."""
    if alias in known:
        return _later(known[alias], JSON_TYPES)
    made = known[alias] = []
    made.append(_converter(target, where, known))
    return made[0]


def _class(type_: Any, where: str, known: _Known) -> Converter:
    if issubclass(type_, enum.Enum):
        return convert_enum(type_, where)
    if is_typeddict(type_):
        return _typed_dict(type_, where, known)
    if hasattr(type_, "__struct_fields__"):
        msgspec: Any = importlib.import_module("msgspec")
        return _model(type_, msgspec.to_builtins, functools.partial(msgspec.convert, type=type_))
    if hasattr(type_, "__pydantic_core_schema__") and hasattr(type_, "model_validate_json"):
        # Older versions cannot read fields by name that have an alias.
        names = (
            {"by_alias": True, "by_name": True} if "by_name" in signature(type_.model_validate_json).parameters else {}
        )
        return _model(
            type_,
            lambda value: value.model_dump(mode="json", by_alias=False, round_trip=True),
            lambda plain: type_.model_validate_json(_json.encode(plain), **names),
        )
    if dataclasses.is_dataclass(type_):
        return _dataclass(type_, where, known)
    if issubclass(type_, tuple) and hasattr(type_, "_fields"):
        return _named_tuple(type_, where, known)
    try:
        if any(issubclass(plain, type_) for plain in JSON_TYPES):
            return LEAVES[Any]
    except TypeError:
        # A protocol that cannot be checked at run time.
        return LEAVES[Any]
    raise TypeError(f"{where}: {describe_refused(type_)}")


# -- Containers --------------------------------------------------------------------------------------------------------


def _each(convert: Callable[[Any], Any], values: Any) -> list[Any]:
    converted: list[Any] = []
    try:
        for value in values:
            converted.append(convert(value))
    except Misfit as error:
        raise error.inside(f"[{len(converted)}]") from None
    return converted


def _list(item: Converter) -> Converter:
    def convert(element: Callable[[Any], Any], value: Any) -> list[Any]:
        if not isinstance(value, list):
            raise misfit(list, value)
        return _each(element, value)

    return Converter(
        functools.partial(convert, item.dump), functools.partial(convert, item.load), frozenset({list}), (list,), 1
    )


def _dict(key: Converter, item: Converter, where: str) -> Converter:
    key = LEAVES[str] if key is LEAVES[Any] else key
    if key.kinds != {str}:
        raise TypeError(f"{where}: JSON has only texts as keys: annotate the keys with str")

    def convert(convert_key: Callable[[Any], Any], convert_item: Callable[[Any], Any], value: Any) -> dict[Any, Any]:
        # A ``Counter`` or ``defaultdict`` equals the dict that comes back.
        if not isinstance(value, dict):
            raise misfit(dict, value)
        converted = {}
        for name, element in value.items():
            try:
                converted[convert_key(name)] = convert_item(element)
            except Misfit as error:
                raise error.inside(f"[{name!r}]") from None
        return converted

    return Converter(
        functools.partial(convert, key.dump, item.dump),
        functools.partial(convert, key.load, item.load),
        frozenset({dict}),
        (dict,),
        1,
    )


def _tuple(arguments: tuple[Any, ...], where: str, known: _Known) -> Converter:
    is_endless = len(arguments) == 2 and arguments[1] is Ellipsis
    items = [
        _converter(one, f"{where}[{index}]", known) for index, one in enumerate(arguments[: 1 if is_endless else None])
    ]

    def convert(kind: type[list[Any] | tuple[Any, ...]], way: Literal["dump", "load"], value: Any) -> list[Any]:
        if not isinstance(value, kind):
            raise misfit(tuple, value)
        if is_endless:
            return _each(getattr(items[0], way), value)
        if len(value) != len(items):
            raise misfit(f"a tuple of {len(items)}", value)
        rest = iter(items)
        return _each(lambda element: getattr(next(rest), way)(element), value)

    return Converter(
        functools.partial(convert, tuple, "dump"),
        lambda value: tuple(convert(list, "load", value)),
        frozenset({list}),
        (tuple,),
    )


def _union(members: list[Converter]) -> Converter:
    by_type = {type_: member for member in reversed(members) for type_ in member.types}
    kinds = frozenset[type]().union(*(member.kinds for member in members))
    by_kind = {
        kind: sorted((member for member in members if kind in member.kinds), key=lambda member: member.rank)
        for kind in kinds
    }

    def first(converters: list[Callable[[Any], Any]], value: Any) -> Any:
        best: Misfit | None = None
        for convert in converters:
            try:
                return convert(value)
            except Misfit as error:
                # The member that accepted the outside of the value knows best what is wrong.
                if best is None or len(error.path) > len(best.path):
                    best = error
        if best is not None and (best.path or len(converters) == 1):
            raise best
        raise misfit(" or ".join(sorted({name_of(member.types[0]) for member in members if member.types})), value)

    dumps = [member.dump for member in members]
    loads = {kind: [member.load for member in found] for kind, found in by_kind.items()}

    def load(value: Any) -> Any:
        return first(loads.get(type(value), []), value)

    def dump(value: Any) -> Any:
        member = by_type.get(type(value))
        plain = first(dumps, value) if member is None else member.dump(value)
        if len(by_kind[type(plain)]) > 1 and not is_same(load(plain), value):
            raise Misfit(f"{value!r:.80} would come back as {load(plain)!r:.80}")
        return plain

    return Converter(dump, load, kinds, tuple(by_type), max(member.rank for member in members))


# -- Types with fields -------------------------------------------------------------------------------------------------


def _model(type_: type, write: Callable[[Any], Any], read: Callable[[Any], Any]) -> Converter:
    """A type with a library of its own. Some let values pass that they cannot give back, so read each of them back."""

    def dump(value: Any) -> Any:
        if type(value) is not type_:
            raise misfit(type_, value)
        try:
            plain = write(value)
            is_equal = is_same(read(plain), value)
        except Exception as error:
            raise Misfit(f"{name_of(type_)} cannot be stored: {error}") from error
        if not is_equal:
            raise Misfit(f"{value!r:.80} would not come back equal")
        return plain

    def load(value: Any) -> Any:
        try:
            return read(value)
        except Exception as error:
            raise Misfit(f"expected {name_of(type_)}, got {value!r:.80}: {error}") from error

    return Converter(dump, load, JSON_TYPES, (type_,))


def _fields(
    type_: type,
    converters: dict[str, Converter],
    required: frozenset[str],
    is_instance: Callable[[Any], bool],
    read: Callable[[Any], dict[str, Any]],
    make: Callable[..., Any],
) -> Converter:
    """A type that is stored as an object with one member for each field."""
    has_own_code = make is not dict and _has_own_code(type_)

    def convert(way: Literal["dump", "load"], value: dict[str, Any]) -> dict[str, Any]:
        converted = {}
        for name, item in value.items():
            if name not in converters:
                raise Misfit(f"{name_of(type_)} has no such field", f".{name}")
            try:
                converted[name] = getattr(converters[name], way)(item)
            except Misfit as error:
                raise error.inside(f".{name}") from None
        for name in required:
            if name not in converted:
                raise Misfit(f"missing, {name_of(type_)} has no default for it", f".{name}")
        return converted

    def dump(value: Any) -> dict[str, Any]:
        if not is_instance(value):
            raise misfit(type_, value)
        fields = read(value)
        plain = convert("dump", fields)
        if has_own_code and not is_same(read(load(plain)), fields):
            raise Misfit(f"{value!r:.80} would not come back equal")
        return plain

    def load(value: Any) -> Any:
        if type(value) is not dict:
            raise misfit(type_, value)
        fields = convert("load", value)
        try:
            return make(**fields)
        except Exception as error:
            raise Misfit(f"{name_of(type_)} refused its fields: {type(error).__name__}: {error}") from error

    return Converter(dump, load, frozenset({dict}), (type_,))


def _has_own_code(type_: Any) -> bool:
    """Return whether a type may change or refuse its fields. What Python makes itself is compiled from a text."""
    codes = [getattr(function, "__code__", None) for function in (type_.__new__, type_.__init__)]
    return hasattr(type_, "__post_init__") or any(code and code.co_filename != "<string>" for code in codes)


def _typed_dict(type_: Any, where: str, known: _Known) -> Converter:
    def make(hints: dict[str, Any]) -> Converter:
        converters = {name: _converter(hint, f"{where}.{name}", known) for name, hint in hints.items()}
        # ``__required_keys__`` does not know what annotations say that are texts.
        marks = {name: get_origin(hint) for name, hint in hints.items()}
        required = frozenset(
            name
            for name, mark in marks.items()
            if mark is Required or (mark is not NotRequired and name in type_.__required_keys__)
        )
        return _fields(type_, converters, required, lambda value: isinstance(value, dict), dict, dict)

    return _recursive(type_, where, known, make)._replace(types=())


def _named_tuple(type_: Any, where: str, known: _Known) -> Converter:
    def make(hints: dict[str, Any]) -> Converter:
        return _fields(
            type_,
            {name: _converter(hints.get(name, Any), f"{where}.{name}", known) for name in type_._fields},
            frozenset(type_._fields) - type_._field_defaults.keys(),
            lambda value: type(value) is type_,
            lambda value: value._asdict(),
            type_,
        )

    return _recursive(type_, where, known, make)


def _dataclass(type_: Any, where: str, known: _Known) -> Converter:
    fields = dataclasses.fields(type_)
    if getattr(type_, "__parameters__", ()):
        raise TypeError(f"{where}: {name_of(type_)} has open type parameters, so its fields have no known type")
    for field in fields:
        if not field.init:
            raise TypeError(f"{where}.{field.name}: a field with init=False cannot be given back")

    def make(hints: dict[str, Any]) -> Converter:
        if any(isinstance(hint, dataclasses.InitVar) for hint in hints.values()):
            raise TypeError(f"{where}: {name_of(type_)} has an InitVar, which is not kept and cannot be given back")
        return _fields(
            type_,
            {field.name: _converter(hints[field.name], f"{where}.{field.name}", known) for field in fields},
            frozenset(field.name for field in fields if field.default is field.default_factory is dataclasses.MISSING),
            # A subclass would come back without what it adds.
            lambda value: type(value) is type_,
            lambda value: {field.name: getattr(value, field.name) for field in fields},
            type_,
        )

    return _recursive(type_, where, known, make)


def _recursive(type_: Any, where: str, known: _Known, make: Callable[[dict[str, Any]], Converter]) -> Converter:
    """Return the converter of a type that may refer to itself."""
    if type_ not in known:
        made = known[type_] = []
        try:
            hints = get_type_hints(type_, include_extras=True)
        except Exception as error:
            raise TypeError(f"{where}: the annotations of {name_of(type_)} cannot be read: {error}") from error
        made.append(make(hints))
        return made[0]
    return _later(known[type_], frozenset({dict}), type_)


def _later(made: list[Converter], kinds: frozenset[type], *types: type) -> Converter:
    """Return the converter of a type that is still being read."""
    return Converter(lambda value: made[0].dump(value), lambda value: made[0].load(value), kinds, types)
