"""Argument and result conversion (P5, P6)."""

from __future__ import annotations

import enum
import functools
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NotRequired, ParamSpec, TypedDict, TypeVarTuple
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from typing_extensions import TypeAliasType  # noqa: UP035

import rota

if TYPE_CHECKING:
    from nowhere import Missing  # type: ignore[import-not-found]


P = ParamSpec("P")
Ts = TypeVarTuple("Ts")


class Colour(enum.Enum):
    RED = "red"


class Size(enum.StrEnum):
    LARGE = "large"


@dataclass
class Line:
    product: UUID
    price: Decimal


@dataclass
class Node:
    parent: Node | None = None


class Address(TypedDict):
    city: str
    since: date


class Point(msgspec.Struct):
    x: int


class Order(pydantic.BaseModel):
    number: int
    at: datetime


class Invoice(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(extra="forbid")
    number: int = pydantic.Field(alias="invoiceNumber")

    @pydantic.computed_field  # type: ignore[prop-decorator]
    @property
    def title(self) -> str:
        return f"invoice {self.number}"


@dataclass
class Price:
    """Changes in a round trip, because `__post_init__` runs again."""

    net: int

    def __post_init__(self) -> None:
        self.net *= 2


@dataclass(eq=False, slots=True)
class Tag:
    name: str

    def __post_init__(self) -> None:
        self.name = self.name.lower()


@dataclass
class Article:
    tag: Tag

    def __post_init__(self) -> None:
        assert self.tag.name


TREE = TypeAliasType("TREE", "dict[str, TREE] | list[TREE] | date")  # noqa: UP040


class Booking(pydantic.BaseModel):
    """A before validator hands pydantic strings, which strict mode would reject."""

    day: date
    ticket: bytes

    @pydantic.model_validator(mode="before")
    @classmethod
    def prepare(cls, data: Any) -> Any:
        return data


class Customer:
    id = 5


VALUES: list[tuple[Any, Any, Any]] = [
    (int, 5, 5),
    (str, Size.LARGE, "large"),
    (datetime, datetime(2026, 12, 1, 9, tzinfo=UTC), "2026-12-01T09:00:00Z"),
    (datetime, datetime(2026, 12, 1, 9), "2026-12-01T09:00:00"),
    (date, date(2026, 12, 1), "2026-12-01"),
    (time, time(9, 30), "09:30:00"),
    (timedelta, timedelta(minutes=5), "PT5M"),
    (UUID, UUID(int=1), "00000000-0000-0000-0000-000000000001"),
    (Decimal, Decimal("1.10"), "1.10"),
    (Colour, Colour.RED, "red"),
    (tuple[int, str], (1, "a"), [1, "a"]),
    (Line, Line(UUID(int=1), Decimal("2")), {"product": "00000000-0000-0000-0000-000000000001", "price": "2"}),
    (Address, {"city": "Brno", "since": date(2026, 1, 1)}, {"city": "Brno", "since": "2026-01-01"}),
    (Path, Path("a.pdf"), "a.pdf"),
    (bytes, b"\xff\0", "_wA="),
    (set[int], {1}, [1]),
    (dict[int, str], {1: "a"}, {"1": "a"}),
    (Iterable[int], [1], [1]),
    (ZoneInfo, ZoneInfo("Europe/Prague"), "Europe/Prague"),
    (UUID | str, UUID(int=1), str(UUID(int=1))),
    (pydantic.EmailStr, "ada@example.org", "ada@example.org"),
    (pydantic.HttpUrl, pydantic.HttpUrl("https://example.org/"), "https://example.org/"),
    (pydantic.AwareDatetime, datetime(2026, 12, 1, tzinfo=UTC), "2026-12-01T00:00:00Z"),
    (pydantic.JsonValue, {"a": [1.5]}, {"a": [1.5]}),
    (Booking, Booking(day=date(2026, 1, 1), ticket=b"abc"), {"day": "2026-01-01", "ticket": "abc"}),
    (Order, Order(number=1, at=datetime(2026, 1, 1)), {"number": 1, "at": "2026-01-01T00:00:00"}),
    (Invoice, Invoice(invoiceNumber=7), {"number": 7}),
    (Sequence[date], [date(2026, 12, 1)], ["2026-12-01"]),
    (Mapping[str, Decimal], {"a": Decimal("1")}, {"a": "1"}),
    (date | str | None, date(2026, 12, 1), "2026-12-01"),
    (TREE, {"a": [date(2026, 1, 1), []]}, {"a": ["2026-01-01", []]}),
    (Any, {"a": [1, None]}, {"a": [1, None]}),
]


@pytest.mark.parametrize(("annotation", "value", "stored"), VALUES, ids=lambda value: str(value)[:40])
def test_values_round_trip_by_annotation(app: rota.App, annotation: Any, value: Any, stored: Any) -> None:
    seen: list[Any] = []

    def echo(value: Any) -> Any:
        seen.append(value)
        return value

    echo.__annotations__ = {"value": annotation, "return": annotation}
    task = app.task(echo)
    with app.testing():
        result = task.enqueue(value)
        record = result.record()
        assert record is not None
        assert record.payload == {"value": stored}
        app.drain()
        assert seen == [value]
        assert result.get(wait=0) == value


def test_arguments_are_stored_by_name_without_defaults(app: rota.App) -> None:
    seen: list[Any] = []

    @app.task
    def everything(first: int, /, second: str = "b", *rest: date, self: int = 3, **options: int) -> None:
        seen.append((first, second, rest, self, options))

    with app.testing() as jobs:
        everything.enqueue(1)
        everything.enqueue(1, "x", date(2026, 1, 1), self=5, rest=6, other=7)
        assert [job.payload for job in jobs.records()] == [
            {"first": 1},
            {"first": 1, "second": "x", "rest": ["2026-01-01"], "self": 5, "options": {"rest": 6, "other": 7}},
        ]
        app.drain()
    assert seen == [(1, "b", (), 3, {}), (1, "x", (date(2026, 1, 1),), 5, {"rest": 6, "other": 7})]


def test_dataclasses_need_no_equality(app: rota.App) -> None:
    seen: list[str] = []

    @app.task
    def send(article: Article) -> None:
        seen.append(article.tag.name)

    with app.testing():
        send.enqueue(Article(Tag("New")))
        app.drain()
    assert seen == ["new"]


def test_a_wrapper_may_rename_positional_parameters(app: rota.App) -> None:
    seen: list[Any] = []

    def with_customer(function: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(function)
        def call(customer: int, *args: Any, **kwargs: Any) -> None:
            function(f"customer {customer}", *args, **kwargs)

        return call

    @app.task
    @with_customer
    def send(to: int, text: str = "hello", *, urgent: bool = False) -> None:
        seen.append((to, text, urgent))

    with app.testing():
        send.enqueue(1)
        send.enqueue(text="bye", to=2, urgent=True)
        app.drain()
    assert seen == [("customer 1", "hello", False), ("customer 2", "bye", True)]


def test_a_wrapper_may_use_param_spec(app: rota.App) -> None:
    seen: list[int] = []

    def logged(function: Callable[P, None]) -> Callable[P, None]:
        def call(*args: P.args, **kwargs: P.kwargs) -> None:
            function(*args, **kwargs)

        return call

    def logged_by_position(function: Callable[[*Ts], None]) -> Callable[[*Ts], None]:
        def call_by_position(*args: *Ts) -> None:
            function(*args)

        return call_by_position

    tasks = [app.task(decorate(seen.append)) for decorate in (logged, logged_by_position)]
    with app.testing():
        for task in tasks:
            task.enqueue(5)
        app.drain()
    assert seen == [5, 5]


def refused(function: Any, *args: Any, **kwargs: Any) -> str:
    """Return the message of the `TypeError` of a call that stores nothing."""
    app = rota.App()
    task = app.task(function)
    with app.testing() as jobs:
        with pytest.raises(TypeError) as caught:
            task.enqueue(*args, **kwargs)
        assert jobs.records() == []
    return str(caught.value)


def test_calls_must_match_the_signature() -> None:
    def send(order: int, *, copy: bool = False) -> None: ...

    assert refused(send) == "send(order, *, copy=False): missing a required argument: 'order'"
    assert refused(send, 1, 2).endswith("too many positional arguments")
    assert refused(send, 1, order=1).endswith("multiple values for argument 'order'")
    assert refused(send, 1, delay=60).endswith("argument 'delay'. Job options go through .using()")
    assert refused(send, "42").startswith("send: order: ")


def test_unstorable_values_are_rejected_with_their_path() -> None:
    def send(customer: Customer) -> None: ...
    def send_any(customer: Any) -> None: ...
    def send_all(lines: list[Line]) -> None: ...
    def send_tree(root: Node) -> None: ...
    def send_price(price: Price) -> None: ...

    assert refused(send, Customer()).startswith("send: customer: Customer cannot be stored")
    assert refused(send_any, {"of": [Customer()]}).startswith("send_any: customer.of[0]: Customer cannot be stored")
    for value, advice in (
        (timedelta(days=1), "exactly timedelta"),
        ({1, 2}, "exactly set"),
        (Path("a"), "convert it to str"),
    ):
        assert advice in refused(send_any, value)
    wrong = Line(UUID(int=1), None)  # type: ignore[arg-type]
    assert refused(send_all, [wrong]).startswith("send_all: lines[0].price: ")
    assert refused(send_price, Price(5)).startswith("send_price: price.net: ")
    node = Node()
    node.parent = node
    assert refused(send_tree, node).startswith("send_tree: root: the value contains itself")


def test_annotations_are_resolved_on_first_use(app: rota.App) -> None:
    @app.task
    def send(customer: Missing) -> None: ...

    for use in (lambda: send.enqueue(1), app.run):
        with pytest.raises(TypeError, match=r"send: customer: .*outside `if TYPE_CHECKING:`"):
            use()


def test_a_mismatched_payload_is_dead_lettered_after_a_day(app: rota.App) -> None:
    """Until then, a newer worker may know the parameter. Contract: K10."""

    @app.task
    def send(order: int) -> None: ...

    with app.testing() as jobs:
        for payload in ({"order": 1, "copy": True}, {"order": "1"}, {}, [1]):
            app.store.queue("default").enqueue(payload, name="send")
        for seconds in (86_400, 60, 0):
            assert jobs.records("dead") == []
            assert app.drain(raises=False) == 4
            jobs.clock.advance(seconds)
        errors = [job.last_error or "" for job in jobs.records("dead")]
    assert ": copy: " in errors[0]
    assert ": order: " in errors[1]
    assert ": order: " in errors[2]
    assert "does not match send(order)" in errors[3]


def test_a_mismatched_result_is_dead_lettered(app: rota.App) -> None:
    """The work must not be repeated, but drain() still raises the error."""

    @app.task
    def count() -> int:
        return "5"  # type: ignore[return-value]

    with app.testing():
        record = count.enqueue()
        with pytest.raises(TypeError, match="count: result: "):
            app.drain()
        job = record.record()
    assert job is not None
    assert (job.state, job.attempts) == ("dead", 1)


class Change(pydantic.BaseModel):
    name: str | None = None
    email: str | None = None
    tags: list[str] = pydantic.Field(default_factory=list)


class Event(pydantic.BaseModel):
    kind: Literal["changed"] = "changed"
    id: UUID = pydantic.Field(default_factory=uuid4)
    changes: list[Change]


def received(app: rota.App, annotation: Any, value: Any) -> Any:
    """Pass a value to a task, and return what comes back as its result."""

    def echo(value: Any) -> Any:
        return value

    echo.__annotations__ = {"value": annotation, "return": annotation}
    result = app.task(echo).enqueue(value)
    app.drain()
    return result.get(wait=0)


def test_unset_fields_stay_unset_and_keep_generated_or_mutated_defaults(app: rota.App, jobs: Any) -> None:
    event = Event(changes=[Change(name="Ada"), Change(email=None)])
    event.changes[0].tags.append("vip")
    partial = {"changes": [{"name": "Ada"}, {"email": None}]}

    (arrived,) = received(app, list[Event], [event])

    assert arrived.model_dump() == event.model_dump()
    assert arrived.model_dump(exclude_unset=True) == event.model_dump(exclude_unset=True) == partial


def test_unset_fields_survive_reordered_members(app: rota.App) -> None:
    @app.task
    def fields_set(event: Event) -> list[str]:
        return sorted(event.model_fields_set)

    spec = fields_set.item(Event(changes=[]))
    assert list(spec.payload) == ["__unset__", "event"]
    spec.payload = dict(reversed(spec.payload.items()))
    (result,) = app.enqueue_many([spec])
    app.drain()

    assert result.get(wait=0) == ["changes"]


def test_a_datetime_keeps_its_offset_but_not_its_zone(app: rota.App) -> None:
    arrived = received(app, datetime, datetime(2027, 3, 27, 9, tzinfo=ZoneInfo("Europe/Prague")))

    assert (arrived + timedelta(days=1)).isoformat() == "2027-03-28T09:00:00+01:00"


@pytest.mark.parametrize(
    ("annotation", "value", "advice"),
    [
        (UUID | str, str(UUID(int=1)), "convert it to UUID"),
        (Sequence[int], (1, 2), "convert it to list"),
        (pydantic.HttpUrl, "https://example.org", "convert it to HttpUrl"),
        (pydantic.SecretStr, pydantic.SecretStr("x"), "asterisks"),
        (pydantic.PositiveInt, 0, "greater than 0"),
        (Change, {"name": "Ada"}, "convert it to Change"),
        (Booking, Booking(day=date(2026, 1, 1), ticket=b"\xff"), "ticket: .*ser_json_bytes"),
        (Point, Point(1), "dataclass or pydantic model"),
    ],
)
def test_values_that_would_change_are_rejected(app: rota.App, annotation: Any, value: Any, advice: str) -> None:
    with pytest.raises(TypeError, match=f"echo: value.*{advice}"):
        received(app, annotation, value)


def test_parameters_that_callers_never_pass_need_no_storable_type(app: rota.App) -> None:
    def with_customer(function: Callable[..., int]) -> Callable[..., int]:
        return functools.wraps(function)(lambda *args, **kwargs: function(Customer(), *args, **kwargs))

    @app.task
    def optional(order: int, customer: Customer | None = None, client: Missing = None, size: Callable = len) -> int:
        return order + size("ab")

    @app.task
    @with_customer
    def injected(customer: Customer, order: int) -> int:
        return customer.id + order

    results = [optional.enqueue(1), injected.enqueue(1)]
    with pytest.raises(TypeError, match=r"optional: customer: .*cannot be stored"):
        optional.enqueue(1, Customer())

    assert app.drain() == 2
    assert [result.get(wait=0) for result in results] == [3, 6]


def test_a_decorator_sees_the_same_call_as_in_a_direct_call(app: rota.App) -> None:
    def send(order: int, text: str = "hello", copies: int = 1) -> None: ...

    calls: list[Any] = []
    task = app.task(functools.wraps(send)(lambda *args, **kwargs: calls.append((args, kwargs))))
    expected = [((1,), {}), ((), {"order": 1}), ((1,), {"text": "bye"}), ((1, "bye"), {"copies": 2})]
    for args, kwargs in expected:
        task.enqueue(*args, **kwargs)
    app.drain()

    assert calls == expected


def test_the_worker_reports_all_bad_signatures_at_once(app: rota.App) -> None:
    @app.task
    def first(customer: Customer, client: Missing) -> None: ...

    @app.task
    def second() -> Customer: ...

    with pytest.raises(TypeError, match=r"(?s)first: customer.*first: client.*second: result"):
        app.run()


class Dated(TypedDict, total=False):
    on: date


class Comment(Dated):
    text: str
    replies: NotRequired[list[Comment]]


@dataclass
class Post:
    comments: list[Comment]


def test_standard_typed_dicts_may_be_nested_inherited_and_recursive(app: rota.App) -> None:
    @app.task
    def echo(post: Post) -> Post:
        return post

    post = Post([{"text": "a", "replies": [{"text": "b", "on": date.max}]}])
    result = echo.enqueue(post)
    app.drain()
    assert result.get(wait=0) == post
    with pytest.raises(TypeError, match=r"post.comments\[0\].text: Field required"):
        echo.enqueue(Post([{}]))  # type: ignore[typeddict-item]


def test_kwargs_receive_arguments_from_a_producer_with_another_signature(app: rota.App) -> None:
    @app.task
    def notify(user: int, **options: date) -> dict[str, date]:
        return options

    job_id = rota.App(app.store).by_name("notify", keep_done=60).enqueue(user=1, on="9999-12-31").id
    app.drain()
    assert notify.get_result(job_id).get(wait=0) == {"on": date.max}


def test_calls_in_the_style_of_other_libraries_show_the_usage(app: rota.App) -> None:
    result: Any = app.by_name("report").enqueue()
    job: Any = rota.current_job()
    with pytest.raises(TypeError, match=r"write get\(wait=30\)"):
        result.get(timeout=30)
    with pytest.raises(TypeError, match=r'write sleep\("name", 60\)'):
        job.sleep(3)


@pytest.mark.parametrize(
    ("annotation", "wrap"),
    [
        (int, lambda order: order),
        (int | None, lambda order: order),
        (list[int], lambda order: order),
        (list[int], lambda order: [1, order]),
        (set[int], lambda order: {order}),
        (dict[str, float], lambda order: {"total": order}),
    ],
)
def test_an_unknown_object_is_reported_by_its_own_type(app: rota.App, annotation: Any, wrap: Any) -> None:
    class Order: ...

    def ship(order): ...

    ship.__annotations__["order"] = annotation
    with pytest.raises(TypeError, match=r", got Order$"):
        app.task(ship).enqueue(wrap(Order()))
