"""Unannotated arguments, and the tags that preserve their types. Contract: P5."""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, timedelta, timezone
from decimal import Decimal
from typing import Any, TypedDict
from uuid import UUID

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from kombu.utils import json as kombu_json  # type: ignore[import-untyped]

import rota
from rota.testing import Testing

LOOKALIKES = ["__uuid__", "__tuple__", "__dict__", "__str__", "__unset__", "__value__", "__keywords__", "type"]
TEXT = st.text(st.characters(), max_size=5) | st.sampled_from([*LOOKALIKES, "\ud800", "\0"])
ZONES = st.sampled_from([None, UTC, timezone(timedelta(hours=5, minutes=45, seconds=7))])
SCALARS = st.one_of(
    *(st.none(), st.booleans(), st.integers(), st.floats(), TEXT, st.binary(max_size=5), st.uuids(), st.decimals()),
    *(st.dates(), (st.times(timezones=ZONES) | st.datetimes(timezones=ZONES)).map(lambda at: at.replace(fold=0))),
)
VALUES = st.recursive(
    SCALARS,
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.tuples(inner, inner)
        | st.dictionaries(TEXT, inner, max_size=3)
        | st.dictionaries(TEXT | st.integers() | st.none(), inner, max_size=3)
    ),
    max_leaves=8,
)


@pytest.mark.long
@settings(max_examples=60, deadline=None, derandomize=True, database=None)
@given(VALUES)
@example({"__unset__": {"": ["a"]}, "__value__": 1})
@example({1: "int", "1": "str"})
@example([math.inf, Decimal("sNaN"), 2**70, {"__date__": "2030-01-31"}])
def test_what_celery_accepts_arrives_unchanged(value: Any) -> None:
    kombu_json.dumps(value)
    with ECHO_APP.testing(eager=True, raises=True):
        received = ECHO.enqueue(value, {"nested": value}, extra=value).get(0)
        assert repr(received) == repr([value, {"nested": value}, {"extra": value}])
        assert repr(IDENTITY.enqueue(value).get(0)) == repr(value)


ECHO_APP = rota.App("memory://", task_defaults={"keep_done": 60})


@ECHO_APP.task
def ECHO(untyped, members: dict, **others):  # type: ignore[no-untyped-def,type-arg]
    return [untyped, members, others]


@ECHO_APP.task
def IDENTITY(value):  # type: ignore[no-untyped-def]
    return value


class Options(TypedDict):
    default: Any
    type: dict[str, Any]


@dataclass
class Box:
    content: Any = None


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (dict[str, Any], {"__uuid__": UUID(int=1)}),
        (dict | None, {1: (date.max,)}),
        (dict | date, date.max),
        (Mapping, {1: date.max}),
        (list, [Decimal(1)]),
        (list[dict], [OrderedDict(at=date.max)]),
        (tuple, (1, (2,))),
        (object, b"\xff"),
        (Options, {"default": date.max, "type": {"at": date.max}}),
        (list[Box], [Box(date.max), Box()]),
    ],
    ids=str,
)
def test_untyped_parts_of_an_annotation_are_tagged(app: rota.App, annotation: Any, value: Any) -> None:
    received = []

    def echo(value: Any) -> None:
        received.append(value)

    echo.__annotations__ = {"value": annotation}
    with app.testing(eager=True, raises=True):
        app.task(echo).enqueue(value)
    assert received == [value]


@pytest.mark.parametrize(
    ("annotation", "value"), [(str, UUID(int=1)), (dict, date.max), (dict[str, Any], {1: 2}), (list, (1,))], ids=str
)
def test_annotations_are_still_checked(app: rota.App, jobs: Testing, annotation: Any, value: Any) -> None:
    def send(value: Any) -> None: ...

    send.__annotations__ = {"value": annotation}
    with pytest.raises(TypeError, match="send: value"):
        app.task(send).enqueue(value)
    assert jobs.records() == []


@pytest.mark.parametrize("annotation", [Sequence[Any], dict[Any, Any] | list[Any], list[Any] | dict[Any, Any]])
def test_tags_work_inside_sequences_and_unions(annotation: Any) -> None:
    app, sent, received = rota.App(), [UUID(int=1), {1: (2,)}], []

    def note(value: Any) -> None:
        received.append(value)

    note.__annotations__["value"] = annotation
    with app.testing(eager=True, raises=True):
        app.task(note).enqueue(sent)
    assert received == [sent]


def test_a_producer_without_the_task_can_send_and_receive_tagged_values() -> None:
    app = rota.App()

    @app.task
    def bill(order: UUID, lines: dict[int, Decimal], due: date, extra: Any) -> Any:
        return order, lines, due, extra

    with app.testing() as jobs:
        frontend = rota.App(jobs.store)
        remote = frontend.by_name("bill", keep_done=60, max_attempts=1)
        order, lines, extra = UUID(int=1), {1: Decimal("1.10")}, (UUID(int=2), {"__date__": "mine"})
        arguments = {"order": order, "lines": lines, "due": "2030-01-31", "extra": extra}
        results = [remote.enqueue(**arguments), *frontend.enqueue_many([remote.item(**arguments)])]
        for mistake in ({"order": date(2030, 1, 31)}, {"unknown": 1}, {"lines": {1: math.inf}}):
            remote.enqueue(**arguments | mistake)
        app.drain(raises=False)

        assert [result.get(0) for result in results] == [(order, lines, date(2030, 1, 31), extra)] * 2
        assert [record.state for record in jobs.records()] == ["done"] * 2 + ["pending"] * 3
