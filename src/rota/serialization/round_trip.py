"""Finding and describing what a round trip through JSON has changed in a value."""

from __future__ import annotations

import math
import pathlib
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, time
from decimal import Decimal
from typing import Any

import pydantic

from rota.serialization.nested import SCALARS, SEQUENCES, children, each_child, find_models
from rota.serialization.paths import Path, ValidationError
from rota.serialization.unions import Unions
from rota.utils.validation import describe_multiple_values

_KEYED = (dict, set, frozenset)


def check_unchanged(sent: Any, received: Any, unions: Unions, path: Path = ()) -> None:
    """Raise a ValidationError for the first part of a value that differs after a round trip."""
    if type(sent) is not type(received) and (
        problem := describe_multiple_values(sent) or unions.describe_confusion(sent, received)
    ):
        raise ValidationError(path, problem)
    if isinstance(sent, _KEYED) and isinstance(received, _KEYED) and unions:
        _check_keys(sent, received, unions, path)
    if isinstance(sent, SEQUENCES) and isinstance(received, SEQUENCES):
        _check_items(sent, received, unions, path)
        return
    before, after = children(sent), children(received)
    if before is None or after is None:
        if not _is_equal(sent, received):
            raise ValidationError(path, _describe_change(sent, received))
        return
    if not _is_same_kind(sent, received) or before.keys() != after.keys():
        raise ValidationError(path, _describe_change(sent, received))
    for key, child in before.items():
        if type(child) not in SCALARS or child != after[key]:
            check_unchanged(child, after[key], unions, (*path, key))
    if isinstance(sent, pydantic.BaseModel) and (names := sent.model_fields_set ^ received.model_fields_set):
        raise ValidationError((*path, min(names)), "the model's serializer loses whether this field is set: set it")


def _check_items(sent: Sequence[Any], received: Sequence[Any], unions: Unions, path: Path) -> None:
    if not isinstance(sent, type(received)) or len(sent) != len(received):
        raise ValidationError(path, _describe_change(sent, received))
    if isinstance(sent, deque) and sent.maxlen not in (None, getattr(received, "maxlen", None)):
        problem = f"the deque would lose its maxlen of {sent.maxlen}: pass deque(items), and the bound separately"
        raise ValidationError(path, problem)
    for index, (before, after) in enumerate(zip(sent, received, strict=True)):
        if type(before) not in SCALARS or before != after:
            check_unchanged(before, after, unions, (*path, index))


def is_flat_dict(value: Any) -> bool:
    """Return whether a value is a dict of scalars. Most results are, and `==` can stand in for `check_unchanged`."""
    return type(value) is dict and SCALARS.issuperset(map(type, (*value, *value.values())))


def _check_keys(sent: Iterable[Any], received: Iterable[Any], unions: Unions, path: Path) -> None:
    """Check the keys of a dict or the elements of a set, where the members of two `IntEnum`s count as equal."""
    if keys := [key for key in sent if type(key) not in SCALARS]:
        arrived = {key: key for key in received}
        for key in keys:
            if problem := unions.describe_confusion(key, arrived.get(key, key)):
                raise ValidationError(path, problem)


def has_all_members(sent: Any, received: Any) -> bool:
    """Return whether a round trip kept every member. pydantic drops those that a TypedDict does not declare."""
    before, after = children(sent) or {}, children(received)
    if after is None:
        return True
    return len(before) <= len(after) and all(has_all_members(child, after.get(key)) for key, child in before.items())


def _is_same_kind(sent: Any, received: Any) -> bool:
    if type(sent) is type(received):
        return True
    if isinstance(sent, Mapping | Sequence):
        return isinstance(sent, type(received))
    # A generic model such as Page(...) is read back as its subclass Page[int].
    return isinstance(received, type(sent))


def _is_equal(sent: Any, received: Any) -> bool:
    if isinstance(sent, datetime | time) and isinstance(received, datetime | time):
        # `==` is always false in the hour that repeats when daylight saving time ends.
        return sent.isoformat() == received.isoformat() and (sent.tzinfo is None) == (received.tzinfo is None)
    if isinstance(sent, float | Decimal) and repr(sent) == repr(received):
        return True  # NaN is not equal to itself.
    # Arrays and SQL expressions answer `==` with an object. So does numpy's subclass of float.
    are_floats = isinstance(sent, float) and isinstance(received, float)
    return (sent == received) is True or (are_floats and repr(float(sent)) == repr(float(received)))


def _describe_change(sent: Any, received: Any) -> str:
    given, actual = ("Path" if isinstance(value, pathlib.Path) else type(value).__name__ for value in (sent, received))
    if received == object.__repr__(sent):
        return f"{given} cannot be stored: pass an ID or plain data instead"
    if isinstance(sent, pydantic.SecretStr | pydantic.SecretBytes | pydantic.Secret):
        return f"{given} would be stored as asterisks: look the secret up in the task instead"
    if given != actual:
        return f"{given} would arrive as {actual}: convert it to {actual}, or annotate it as exactly {given}"
    return (
        f"the {given} would arrive changed: annotate its exact type, and make sure that its validators are idempotent"
    )


def check_model_bytes(value: Any) -> None:
    """Raise a ValidationError for binary data in a model that stores bytes as UTF-8, which is pydantic's default."""
    for path, model in find_models(value):
        if model.model_config.get("ser_json_bytes", "utf8") != "utf8":
            continue
        for name, field in model:
            if isinstance(field, bytes) and field.decode(errors="ignore").encode() != field:
                advice = 'binary data needs ser_json_bytes="base64" and val_json_bytes="base64" in the model_config'
                raise ValidationError((f"{path}.{name}".lstrip("."),), advice) from None


def check_scalars(value: Any, path: Path = ()) -> None:
    """Raise a ValidationError for a scalar that JSON cannot hold. pydantic reports these without a path, or as null."""
    if isinstance(value, float) and not math.isfinite(value):
        raise ValidationError(path, f"{value!r} is not a finite number") from None
    if isinstance(value, str) and value.encode(errors="ignore").decode() != value:
        raise ValidationError(path, "the text contains a lone surrogate: pass bytes instead") from None
    for key, child in each_child(value):
        check_scalars(child, (*path, key))
