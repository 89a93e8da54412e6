"""Unannotated arguments, eager mode and the other options that ease a migration. Contract: P5."""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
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


def test_eager_mode_runs_each_job_inside_its_enqueue(app: rota.App) -> None:
    events: list[Any] = []
    app.queue("default", rate="1/h")

    @app.resource
    def pool() -> Iterator[str]:
        events.append("opened")
        yield "pool"

    @app.task
    def child() -> None:
        events.append("child")
        raise ValueError

    @app.task
    def parent() -> None:
        child.using(delay=3600).enqueue()
        events.append(pool())

    with app.testing(eager=True) as jobs:
        parent.enqueue()
        assert events == ["opened", "child", "child", "child", "pool"]
        assert [job.name for job in jobs.records("dead")] == ["child"]
    with app.testing(eager=True, raises=True), pytest.raises(ValueError):
        child.enqueue()
    with app.testing() as jobs:
        child.enqueue()
        assert jobs.enqueued() == [child.item()]


def test_eager_mode_waits_for_the_commit(app: rota.App) -> None:
    seen: list[int] = []

    @app.task
    def count_down(number: int) -> None:
        seen.append(number)
        if number:
            count_down.enqueue(number - 1)

    with app.testing(eager=True):
        with app.store.transaction() as tx:
            count_down.using(tx=tx).enqueue(7)
            tx.rollback()
        with app.store.transaction() as tx:
            count_down.using(tx=tx).enqueue(200)
            assert seen == []
    assert seen == list(range(200, -1, -1))


def test_eager_mode_in_async_code(app: rota.App) -> None:
    seen: list[int] = []

    @app.task
    async def count_down(number: int) -> None:
        seen.append(number)
        if number == 2:
            await count_down.aenqueue(1)
        elif number == 1:
            count_down.enqueue(0)

    async def view() -> None:
        await count_down.aenqueue(2)
        count_down.enqueue(2)

    with app.testing(eager=True, raises=True):
        asyncio.run(view())
    assert seen == [2, 1, 0] * 2


def test_qualified_names_hooks_and_defaults_apply_per_task() -> None:
    app = rota.App("memory://", qualified_names=True, task_defaults={"queue": "slow", "expires": 60})
    events: list[Any] = []

    def send() -> None: ...

    send.__module__ = "billing.tasks"
    other = app.task(queue=None, expires=5)(send)

    @app.microbatch(size=10)  # type: ignore[no-redef]
    def send(numbers: list[int]) -> list[int]:
        return [number * 2 for number in numbers]

    batched: Any = send
    batched.on_enqueue(lambda spec: events.append((spec.name, spec.queue, spec.expires)))
    batched.on_success(lambda job, result: events.append(result))
    other.on_dead(lambda job, error: events.append(error))

    assert other.item().name == "billing.tasks.send"
    assert (other.item().queue, other.item().expires, other.using(expires=9).item().expires) == ("slow", 5, 9)
    with app.testing(eager=True):
        other.enqueue()
        batched.enqueue(2)
    assert events == [(f"{__name__}.send", "slow", 60), 4]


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


def test_eager_mode_refuses_the_times_that_production_refuses() -> None:
    app = rota.App()

    @app.task
    def remind() -> None: ...

    with app.testing(eager=True), pytest.raises(ValueError, match="naive datetime"):
        remind.using(run_at=datetime(2030, 1, 31)).enqueue()
