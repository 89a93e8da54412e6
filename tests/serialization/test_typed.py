"""TypedCodec (P3): as strict as JsonCodec, field by field."""

from __future__ import annotations

import dataclasses
import enum
import subprocess
import uuid
from collections import Counter, namedtuple
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import (
    Annotated,
    Any,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    Optional,
    TypeVar,
    Union,
)
from zoneinfo import ZoneInfo

import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st
from typing_extensions import TypedDict

from rota.errors import PayloadError
from rota.serialization.typed import TypedCodec


class Colour(enum.Enum):
    RED = "red"
    ONE = 1


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


@dataclasses.dataclass
class Line:
    name: str
    count: int = 1


UserId = NewType("UserId", int)


@dataclasses.dataclass(frozen=True)
class Order:
    number: int
    lines: list[Line]
    totals: dict[str, float]
    note: str | None
    state: Literal["new", "paid", 3, None]
    colour: Colour
    level: Level
    placed: datetime
    day: date
    token: uuid.UUID
    price: Decimal
    pair: tuple[int, str]
    many: tuple[bool, ...]
    first: Optional[Line]  # noqa: UP045
    either: Union[int, str, list[int]]  # noqa: UP007
    extra: dict[str, Any]
    user: UserId
    tagged: Annotated[int, "meaning"]
    rest: list[Line] = dataclasses.field(default_factory=list)


text = st.text(st.characters(exclude_categories=("Cs",)), max_size=5)
floats = st.floats(allow_nan=False, allow_infinity=False)
lines = st.builds(Line, text, st.integers())
zones = st.sampled_from([UTC, timezone(timedelta(hours=5, minutes=45)), timezone(timedelta(hours=-11))])
orders = st.builds(
    Order,
    number=st.integers(),
    lines=st.lists(lines, max_size=2),
    totals=st.dictionaries(text, floats, max_size=2),
    note=st.none() | text,
    state=st.sampled_from(["new", "paid", 3, None]),
    colour=st.sampled_from(Colour),
    level=st.sampled_from(Level),
    placed=st.datetimes(timezones=zones),
    day=st.dates(),
    token=st.uuids(),
    price=st.decimals(allow_nan=False, allow_infinity=False),
    pair=st.tuples(st.integers(), text),
    many=st.lists(st.booleans(), max_size=3).map(tuple),
    first=st.none() | lines,
    either=st.integers() | text | st.lists(st.integers(), max_size=2),
    extra=st.dictionaries(text, st.none() | st.integers() | st.lists(text, max_size=1), max_size=2),
    user=st.integers(),
    tagged=st.integers(),
    rest=st.lists(lines, max_size=1),
)
codec = TypedCodec(Order)


@pytest.mark.long
@given(orders)
def test_random_values_round_trip(order: Order) -> None:
    again = codec.decode(codec.encode(order))
    assert again == order
    # Equal is not enough: 1 == True == 1.0.
    for field in dataclasses.fields(Order):
        if field.name != "placed":
            assert repr(getattr(again, field.name)) == repr(getattr(order, field.name))


SAMPLE = Order(
    1,
    [Line("a")],
    {"x": 1.5},
    None,
    "new",
    Colour.RED,
    Level.LOW,
    datetime(2024, 1, 1, tzinfo=UTC),
    date(2024, 1, 1),
    uuid.UUID(int=5),
    Decimal("1.10"),
    (1, "b"),
    (True,),
    None,
    5,
    {},
    UserId(3),
    4,
)


@pytest.mark.parametrize(
    ("field", "value", "path"),
    [
        ("number", "1", "payload.number"),
        ("number", 1.0, "payload.number"),
        ("lines", [Line("a"), Line(5)], r"payload.lines\[1\].name"),  # type: ignore[arg-type]
        ("lines", (Line("a"),), "payload.lines"),
        ("lines", [{"name": "a", "count": 1}], r"payload.lines\[0\]"),
        ("totals", {"x": float("nan")}, "payload.totals.x"),
        ("totals", {1: 1.0}, "payload.totals"),
        ("note", 5, "payload.note"),
        ("note", "\ud800", "payload.note"),
        ("state", "lost", "payload.state"),
        ("state", True, "payload.state"),
        ("colour", "red", "payload.colour"),
        ("level", 7, "payload.level"),
        ("placed", "2024-01-01", "payload.placed"),
        ("day", datetime(2024, 1, 1, tzinfo=UTC), "payload.day"),
        ("token", "5", "payload.token"),
        ("price", Decimal("NaN"), "payload.price"),
        ("price", 1.1, "payload.price"),
        ("pair", (1, 2), r"payload.pair\[1\]"),
        ("pair", (1,), "payload.pair"),
        ("pair", [1, "b"], "payload.pair"),
        ("many", (True, 1), r"payload.many\[1\]"),
        ("first", 5, "payload.first"),
        ("first", Line(None), "payload.first.name"),  # type: ignore[arg-type]
        ("either", 1.5, "payload.either"),
        ("extra", {"a": {1, 2}}, "payload.extra.a"),
    ],
)
def test_mismatches_are_rejected_with_their_path(field: str, value: Any, path: str) -> None:
    with pytest.raises(PayloadError, match=path):
        codec.encode(dataclasses.replace(SAMPLE, **{field: value}))


def test_other_types_are_rejected() -> None:
    @dataclasses.dataclass
    class More(Line):
        extra: int = 0

    line = TypedCodec(Line)
    for other in ({"name": "a", "count": 1}, More("a"), Order, None, "a"):
        with pytest.raises(PayloadError, match="payload"):
            line.encode(other)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("stored", "what"),
    [
        ("{}", "payload.name"),
        ('{"name": 1}', "payload.name"),
        ('{"name": "a", "count": "1"}', "payload.count"),
        ('{"name": "a", "other": 1}', "other"),
        ("[]", "payload"),
        ("null", "payload"),
        ("{", "JSON"),
    ],
)
def test_mismatched_text_is_rejected(stored: str, what: str) -> None:
    with pytest.raises(PayloadError, match=what):
        TypedCodec(Line).decode(stored)


def test_a_field_with_a_default_may_be_missing() -> None:
    """Fields can be added while jobs wait."""
    assert TypedCodec(Line).decode('{"name": "a"}') == Line("a", 1)


@dataclasses.dataclass
class Tree:
    value: int
    children: list[Tree]
    parent: Tree | None = None


def test_an_enum_can_map_removed_values() -> None:
    class Size(enum.Enum):
        SMALL = "small"
        OTHER = "other"

        @classmethod
        def _missing_(cls, value: object) -> Size | None:
            return cls.OTHER if value == "huge" else None

    codec = TypedCodec(Size)
    assert codec.decode('"huge"') is Size.OTHER
    for unknown in ('"tiny"', "[]", "true"):
        with pytest.raises(PayloadError, match="payload"):
            codec.decode(unknown)


def test_recursive_dataclasses() -> None:
    tree = Tree(1, [Tree(2, []), Tree(3, [Tree(4, [])])], Tree(0, []))
    assert TypedCodec(Tree).decode(TypedCodec(Tree).encode(tree)) == tree
    tree.children.append(tree)
    with pytest.raises(PayloadError):
        TypedCodec(Tree).encode(tree)


def test_a_constructor_error_is_a_payload_error() -> None:
    @dataclasses.dataclass
    class Positive:
        n: int

        def __post_init__(self) -> None:
            if self.n < 0:
                raise ValueError("n is negative")

    with pytest.raises(PayloadError, match="n is negative"):
        TypedCodec(Positive).decode('{"n": -1}')


def test_containers_of_dataclasses() -> None:
    many: TypedCodec[list[Line]] = TypedCodec(list[Line])
    assert many.decode(many.encode([Line("a"), Line("b", 2)])) == [Line("a"), Line("b", 2)]


X = TypeVar("X")


@dataclasses.dataclass
class Open(Generic[X]):
    value: X


def made(annotation: Any) -> type:
    return dataclasses.make_dataclass("Made", [("field", annotation)])


@pytest.mark.parametrize(
    "annotation",
    [
        subprocess.Popen,
        "Undefined",
    ],
)
def test_unstorable_types_are_rejected_immediately(annotation: Any) -> None:
    with pytest.raises(TypeError, match="Made cannot be stored"):
        TypedCodec(made(annotation))


class Shade(enum.StrEnum):
    DARK = "dark"


class Point(TypedDict):
    x: int
    y: NotRequired[int]


class Place(NamedTuple):
    day: date
    rank: int = 1


Pair = namedtuple("Pair", "a b")


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (str, Shade.DARK),
        (int, True),
        (bytes, b"\xff"),
        (Open[date], Open(date(2024, 1, 1))),
        (int, Level.HIGH),
        (object, {"a": [1, None]}),
        (list, [1, "a"]),
        (Sequence[date], [date(2024, 1, 1)]),
        (Mapping[str, time], {"start": time(9, 30)}),
        (dict[Shade, int], {Shade.DARK: 1}),
        (datetime, datetime(2024, 1, 1, 12)),
        (timedelta, timedelta(days=-3, hours=2, microseconds=7)),
        (Point, {"x": 1}),
        (Place, Place(date(2024, 1, 1))),
        (tuple[date, int], Place(date(2024, 1, 1))),
        (Pair, Pair(1, "b")),
        (dict[str, int], Counter("aab")),
        (list[int], type("Rows", (list,), {})([1, 2])),
        (Literal[Shade.DARK], Shade.DARK),
        (int | Decimal, Decimal("1.10")),
        (date | datetime, datetime(2024, 1, 1)),
        (datetime | date, date(2024, 1, 1)),
        (str | datetime, "tomorrow"),
        (list[Line] | Line, Line("a")),
        (float | timedelta, timedelta(minutes=5)),
    ],
)
def test_values_that_round_trip_are_accepted(annotation: Any, value: Any) -> None:
    field = TypedCodec(made(annotation))
    again = field.decode(field.encode(field.type(value)))
    assert again.field == value


@pytest.mark.parametrize("fold", [0, 1])
@pytest.mark.parametrize("library", ["dataclass", "union", "pydantic"])
def test_ambiguous_local_times_are_accepted(library: str, fold: int) -> None:
    """`==` is false for such a time and the same one with another `tzinfo`."""
    made_by: dict[str, Callable[[], Any]] = {
        "dataclass": lambda: made(datetime),
        "union": lambda: made(datetime | None),
        "pydantic": lambda: pydantic.create_model("Model", field=(datetime, ...)),
    }
    field = TypedCodec(made_by[library]())
    value = datetime(2024, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Prague"), fold=fold)
    again = field.decode(field.encode(field.type(field=value)))
    assert again.field - value == timedelta(0)


def test_a_time_of_day_with_a_named_zone_is_rejected() -> None:
    """Its text has no offset, because that depends on the day, so it would come back without its zone."""
    with pytest.raises(PayloadError, match="would arrive changed"):
        TypedCodec(time).encode(time(9, tzinfo=ZoneInfo("Europe/Prague")))
    assert TypedCodec(time).encode(time(9, tzinfo=UTC)) == '"09:00:00Z"'


def test_a_union_rejects_a_value_that_would_change_type() -> None:
    field = TypedCodec(made(str | date))
    assert field.decode(field.encode(field.type("2024-13-01"))).field == "2024-13-01"
    with pytest.raises(PayloadError, match=r"payload.field: date would arrive as str"):
        field.encode(field.type(date(2024, 12, 1)))


def test_iso_8601_durations_are_decoded() -> None:
    field = TypedCodec(made(timedelta))
    for text, value in (("PT1H30M", 5400), ("P1D", 86_400), ("-PT0.5S", -0.5)):
        assert field.decode(f'{{"field": "{text}"}}').field == timedelta(seconds=value)
    for text in ("", "P", "PT", "5"):
        with pytest.raises(PayloadError):
            field.decode(f'{{"field": "{text}"}}')


def test_repr() -> None:
    assert repr(TypedCodec(Line)) == "TypedCodec(Line)"


def test_pydantic_models() -> None:
    Model = pydantic.create_model("Model", n=(int, ...), when=(datetime | None, None), ratio=(float, 0.0))
    models = TypedCodec(Model)
    value = Model(n=2**70, when=datetime(2024, 1, 1, tzinfo=UTC))
    assert models.decode(models.encode(value)) == value
    for wrong in (Model.model_construct(n="x"), Model(n=1, ratio=float("nan")), {"n": 1}):
        with pytest.raises(PayloadError):
            models.encode(wrong)
    with pytest.raises(PayloadError, match=r"payload.n"):
        models.decode('{"n": "many"}')


class Float64(float):
    """Like `numpy.float64`, it has its own repr, and answers `==` with something other than a bool."""

    __hash__ = float.__hash__

    def __eq__(self, other: object) -> Any:
        return int(float(self) == other)

    def __repr__(self) -> str:
        return f"Float64({float(self)})"


@pytest.mark.parametrize("annotation", [float, int | float, Any], ids=str)
def test_numpy_style_float_arrives_as_a_float(annotation: Any) -> None:
    codec = TypedCodec(dict[str, annotation])

    assert repr(codec.decode(codec.encode({"mean": Float64(0.5)}))) == "{'mean': 0.5}"


def test_numpy_style_float_is_refused_if_it_would_change() -> None:
    with pytest.raises(PayloadError, match="would arrive"):
        TypedCodec(Annotated[float, pydantic.AfterValidator(lambda number: number * 2)]).encode(Float64(0.5))
