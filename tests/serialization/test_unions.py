"""A value that a union would read as another of its members is refused. Contract: P6."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum, StrEnum
from typing import Any, Generic, Literal, TypeVar

import pytest
from pydantic import BaseModel

import rota

T = TypeVar("T")


@dataclass
class Payment:
    cents: int


@dataclass
class Refund(Payment): ...


@dataclass
class Fee:
    cents: int


class User(BaseModel):
    name: str


class Admin(User): ...


class Team(BaseModel):
    lead: Admin | User


class Priority(IntEnum):
    LOW = 1


class Severity(IntEnum):
    FATAL = 1


class Colour(StrEnum):
    RED = "red"


class Page(BaseModel, Generic[T]):
    items: list[T]


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


CONFUSED = [
    (Refund | Payment, Payment(5)),
    (Payment | Refund, Refund(5)),
    (Payment | Fee, Fee(5)),
    (Admin | User, User(name="ada")),
    (Team, Team(lead=User(name="ada"))),
    (list[Refund] | list[Payment], [Payment(5)]),
    (Priority | Severity, Severity.FATAL),
    (set[Priority | Severity], {Severity.FATAL}),
]


def task_of(app: rota.App, annotation: Any, returned: Any = None) -> Any:
    def take(value: Any) -> Any:
        return value if returned is None else returned

    take.__annotations__ = {"value": annotation if returned is None else Any, "return": annotation}
    return app.task(take)


@pytest.mark.parametrize(("annotation", "value"), CONFUSED, ids=str)
def test_a_value_that_would_arrive_as_another_member_is_refused(app: rota.App, annotation: Any, value: Any) -> None:
    task, codec, advice = task_of(app, annotation), rota.TypedCodec(annotation), "would arrive as .*Literal field"

    with pytest.raises(TypeError, match=advice):
        task.enqueue(value)
    with pytest.raises(TypeError, match=advice):
        task.get_result(1).send(rota.Signal("go", annotation), value)
    for encode in (codec.encode, codec.for_results.encode):
        with pytest.raises(rota.PayloadError, match=advice):
            encode(value)


@pytest.mark.parametrize("in_step", [False, True])
def test_such_a_result_or_step_is_dead_lettered(app: rota.App, in_step: bool) -> None:
    task = task_of(app, Refund | Payment, Payment(5))

    @app.task
    def workflow(value: None) -> None:
        rota.current_job().step("book", task.__wrapped__, value)

    result = (workflow if in_step else task).enqueue(None)
    app.drain(raises=False)

    record = result.record()
    assert (record.state, record.attempts) == ("dead", 1)
    assert "Payment would arrive as Refund" in record.last_error


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Cat | Dog, Dog()),
        (Refund | Payment, Refund(5)),
        (Page[int] | str, Page(items=[1])),
        (str | Colour, Colour.RED),
        (float | int, 2),
        (tuple[Priority, Severity, int | str], (Severity.FATAL, Severity.FATAL, 1)),
    ],
    ids=str,
)
def test_a_union_takes_values_that_arrive_equal(app: rota.App, annotation: Any, value: Any) -> None:
    result = task_of(app, annotation).enqueue(value)
    app.drain()

    assert result.get(wait=0) == value


@pytest.fixture
def app() -> rota.App:
    return rota.App("memory://")
