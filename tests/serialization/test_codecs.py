"""The strict JSON codec and the checks on custom codecs. Contract: P1, P2, P3."""

from __future__ import annotations

import enum
import json
import math
import sys
from collections import OrderedDict, namedtuple
from datetime import datetime
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rota.errors import PayloadError, PayloadTooLarge
from rota.serialization.codecs import MAX_DEPTH, JsonCodec, decode_or_error, to_text

codec = JsonCodec()
text = st.text(st.characters(exclude_categories=("Cs",)))
leaves = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | text
values = st.recursive(leaves, lambda inner: st.lists(inner, max_size=4) | st.dictionaries(text, inner, max_size=4))


@pytest.mark.long
@given(values)
def test_json_round_trips_exactly(value: Any) -> None:
    encoded = codec.encode(value)
    # repr tells 1 from 1.0 and True, and 0.0 from -0.0.
    assert repr(codec.decode(encoded)) == repr(value)
    assert "\0" not in encoded
    assert json.loads(encoded) == value


Pair = namedtuple("Pair", "a b")


class Number(enum.IntEnum):
    ONE = 1


class Text(str):
    pass


bad_leaves = st.sampled_from(
    [
        math.nan,
        math.inf,
        -math.inf,
        b"x",
        (1,),
        {1},
        frozenset(),
        1j,
        object(),
        Decimal(1),
        datetime(2024, 1, 1),
        "\ud800",
    ]
)


@st.composite
def invalid_payloads(draw: Any) -> tuple[Any, str]:
    """Generate a payload with one invalid value, and the path to it."""
    value, path = draw(bad_leaves), ""
    for _ in range(draw(st.integers(0, 4))):
        if draw(st.booleans()):
            before = draw(st.lists(leaves, max_size=2))
            value, path = [*before, value, draw(leaves)], f"[{len(before)}]{path}"
        else:
            key = draw(st.text("ab", max_size=2))
            others = draw(st.dictionaries(st.text("cd", min_size=1, max_size=2), leaves, max_size=2))
            value, path = {**others, key: value}, f"[{key!r}]{path}"
    return value, "payload" + path


@pytest.mark.long
@given(invalid_payloads())
def test_invalid_value_is_rejected_with_its_path(case: tuple[Any, str]) -> None:
    value, path = case
    with pytest.raises(PayloadError) as caught:
        codec.encode(value)
    assert str(caught.value).startswith(f"{path}: ")


@pytest.mark.parametrize("key", [1, 1.5, None, True, b"k", ("a",), Text("k")])
def test_keys_must_be_plain_strings(key: Any) -> None:
    with pytest.raises(PayloadError, match=r"payload\['a'\]: key"):
        codec.encode({"a": {key: 1}})


@pytest.mark.parametrize("value", [Pair(1, 2), [Pair(1, 2)], {"a": (1,)}, [1, [(), 2]]])
def test_tuples_are_rejected(value: Any) -> None:
    with pytest.raises(PayloadError):
        codec.encode(value)


@pytest.mark.parametrize("value", [Number.ONE, Text("x"), OrderedDict(a=1), [Number.ONE], {"a": Text("x")}])
def test_subclasses_round_trip_or_are_rejected(value: Any) -> None:
    try:
        encoded = codec.encode(value)
    except PayloadError:
        return
    assert codec.decode(encoded) == value


def test_extreme_numbers_round_trip() -> None:
    for value in (2**53 + 1, -(2**63), 2**64, 10 ** (sys.get_int_max_str_digits() - 1), 5e-324, -0.0, 1e308):
        assert repr(codec.decode(codec.encode(value))) == repr(value)
    with pytest.raises(PayloadError, match="digits"):
        codec.encode([10 ** (sys.get_int_max_str_digits() + 1)])


def test_deep_nesting_and_cycles_are_rejected() -> None:
    deep: Any = 1
    for _ in range(MAX_DEPTH):
        deep = [deep]
    assert codec.decode(codec.encode(deep)) == deep
    with pytest.raises(PayloadError, match="deeper"):
        codec.encode([deep])
    cycle: dict[str, Any] = {}
    cycle["self"] = [cycle]
    with pytest.raises(PayloadError, match="itself"):
        codec.encode(cycle)
    # The same object twice is not a cycle.
    shared = [1]
    assert codec.decode(codec.encode([shared, shared])) == [[1], [1]]


@pytest.mark.parametrize("stored", ["", "{", "nul", "[1,]", "1 2", "\ufeff1", "'a'", "[" * 100_000])
def test_invalid_json_is_a_payload_error(stored: str) -> None:
    with pytest.raises(PayloadError, match="JSON"):
        codec.decode(stored)
    assert isinstance(decode_or_error(codec, stored), PayloadError)


def test_surrounding_whitespace_is_accepted() -> None:
    assert codec.decode(' {"a": [1, 2]}\n') == {"a": [1, 2]}


def test_size_limit_counts_bytes() -> None:
    assert to_text(codec, "é" * 4, 10) == '"éééé"'
    with pytest.raises(PayloadTooLarge, match="12 bytes"):
        to_text(codec, "é" * 5, 10)


class BrokenCodec:
    def __init__(self, result: Any) -> None:
        self.result = result

    def encode(self, obj: Any) -> Any:
        return self.result

    def decode(self, text: str) -> Any:
        raise KeyError(text)


@pytest.mark.parametrize("result", [b"x", None, "a\0b", "\ud800"])
def test_custom_codec_must_return_storable_text(result: Any) -> None:
    with pytest.raises(PayloadError):
        to_text(BrokenCodec(result), 1, 100)


def test_decode_error_is_returned_as_the_payload() -> None:
    error = decode_or_error(BrokenCodec(""), "stored")
    assert isinstance(error, PayloadError)
    assert isinstance(error.__cause__, KeyError)
    assert "KeyError" in str(error)
