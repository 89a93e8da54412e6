"""Values that the encoder accepts by their outline alone, or because they are plain."""

from __future__ import annotations

import dataclasses
import datetime
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pydantic
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

import rota
from rota.serialization import plain
from rota.serialization.codecs import to_json
from rota.serialization.outline import Outline
from rota.serialization.paths import ValidationError
from rota.serialization.typed import Serializer


class Line(pydantic.BaseModel):
    sku: str
    cents: int = 0
    details: Any = None


@dataclasses.dataclass
class Box:
    sku: str
    details: Any = None


ZONES = st.sampled_from([None, datetime.UTC, ZoneInfo("Europe/Oslo")])
SCALARS = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-2, 2),
    st.floats(),
    st.sampled_from(["a", "__uuid__", '"__', "\ud800", "é", b"a", Decimal("1.0"), datetime.date(2030, 1, 1)]),
    st.datetimes(timezones=ZONES),
    st.times(timezones=ZONES),
)
KEYS = st.sampled_from(["a", "sku", "__date__", "__unset__", "__other", 1, "1"])
VALUES = st.recursive(
    SCALARS,
    lambda parts: st.one_of(
        st.lists(parts, max_size=3),
        st.tuples(parts),
        st.dictionaries(KEYS, parts, max_size=2),
        st.builds(Box, st.just("a"), parts),
        st.builds(Line, sku=st.just("a"), details=parts),
    ),
    max_leaves=6,
)
TYPES = [Any, list[Any], list[dict], list[Line], list[Box], list[Line | Box], list[tuple[Any]], list[list[float]]]
SERIALIZERS = [Serializer(annotation) for annotation in TYPES]


def outcome(serializer, value):
    try:
        return serializer.encode(value)
    except (ValidationError, rota.PayloadError) as error:
        return repr(error)


@given(st.lists(VALUES, max_size=2))
def test_an_outline_changes_neither_the_text_nor_the_error(value):
    for serializer in SERIALIZERS:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Outline, "of", lambda value: None)
            expected = outcome(serializer, value)

        assert outcome(serializer, value) == expected


PLAIN_TYPES = [Any, dict, list[int | None], list[float], list[bool | str], dict[str, list[Any]], list[int] | list[str]]
PLAIN = [(plain.shape_of(annotation), Serializer(annotation)) for annotation in PLAIN_TYPES]


@given(st.one_of(VALUES, st.lists(SCALARS, max_size=1)))
@example([1e-5])
def test_a_plain_value_needs_no_round_trip(value):
    for shape, serializer in PLAIN:
        if plain.is_plain(value, shape):
            assert repr(serializer.decode(to_json(value))) == repr(value)
            assert serializer.encode(value) == to_json(value)


def test_a_change_to_an_items_payload_is_stored():
    app = rota.App("memory://")

    @app.task
    def price(lines: list[int]) -> None: ...

    item = price.item([1])
    item.payload["lines"].append(2)
    app.enqueue_many([item])

    assert app.store.queue("default").peek()[0].payload == {"lines": [1, 2]}
