"""An argument's unknown member is refused or read in the same way, whatever surrounds its model. Contract: P6."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, NamedTuple

import pydantic
import pytest
from pydantic import BaseModel, Field

import rota


class Line(BaseModel):
    cents: int


class Lenient(BaseModel, extra="ignore"):
    cents: int


class Open(BaseModel, extra="allow"):
    line: Line


class Parsed(BaseModel):
    line: Line


class Raw(BaseModel):
    line: dict[str, int]


class Flat(BaseModel):
    total: int = Field(validation_alias=pydantic.AliasPath("line", "cents"))


class Spot(NamedTuple):
    cents: int = 0


class Empty(BaseModel):
    note: str = ""


def or_none(value: Any, handler: Any) -> Any:
    try:
        return handler(value)
    except pydantic.ValidationError:
        return None


NEWER = {"cents": 1, "vat": 2}


def deliver(annotation: Any, data: Any) -> Any:
    """Return what a task receives from a release that has stored this data, or the job's error."""
    with rota.open("memory://") as store:
        writer, reader, seen = rota.App(store), rota.App(store), []
        result = writer.task(name="bill", max_attempts=1)(lambda value: None).enqueue(data)

        def bill(value):
            seen.append(value)

        bill.__annotations__["value"] = annotation
        reader.task(bill)
        reader.drain(raises=False)
        return seen[0] if seen else result.record().last_error


@pytest.mark.parametrize(
    ("annotation", "data"),
    [(Sequence[Line], [NEWER]), (list[pydantic.OnErrorOmit[Line]], [NEWER]), (Open, {"line": NEWER, "note": ""})],
)
def test_an_unknown_member_is_refused(annotation: Any, data: Any) -> None:
    assert "Line has no such field" in deliver(annotation, data)


def test_a_named_tuple_does_not_hide_an_unknown_member() -> None:
    assert "Empty has no such field" in deliver(Empty | Spot, {"cents": 1})


@pytest.mark.parametrize(
    ("annotation", "data", "expected"),
    [
        (tuple[Line, Lenient], [{"cents": 1}, NEWER], (Line(cents=1), Lenient(cents=1))),
        (Flat | Parsed, {"line": NEWER}, Parsed(line=Line(cents=1))),
        (Parsed | Raw, {"line": NEWER}, Parsed(line=Line(cents=1))),
        (Annotated[Line | dict[str, int], Field(union_mode="left_to_right")], NEWER, Line(cents=1)),
        (Annotated[Line, pydantic.WrapValidator(or_none)], NEWER, Line(cents=1)),
    ],
)
def test_the_search_does_not_change_the_value(annotation: Any, data: Any, expected: Any) -> None:
    assert deliver(annotation, data) == expected


@pytest.mark.parametrize("neighbour", [dict, dict | list, Annotated[dict, pydantic.WrapValidator(or_none)]])
def test_a_value_without_unknown_members_is_validated_once(neighbour: Any) -> None:
    calls = []
    counted = Annotated[Line, pydantic.AfterValidator(lambda line: calls.append(line) or line)]

    deliver(tuple[counted, neighbour], [{"cents": 1}, {}])

    assert len(calls) == 1
