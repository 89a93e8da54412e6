"""SQLModel's rows are refused wherever Rota stores a value, and its other models are not. Contract: P3, P6."""

# Annotations must be evaluated eagerly here, for SQLModel's relationships and for the parametrized tasks.

import asyncio
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import product
from typing import Annotated, Any, Generic, TypeVar
from unittest.mock import call, patch

import pydantic
import pytest
from sqlalchemy.ext.asyncio import create_async_engine
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine
from sqlmodel.ext.asyncio.session import AsyncSession
from typing_extensions import TypedDict

import rota
from rota.serialization import schemas

T = TypeVar("T")

REFUSAL = "Hero is a table model and cannot be stored: pass an ID instead, or a model without table=True"


class PowerPublic(SQLModel):
    name: str


class Power(SQLModel, table=True):
    name: str
    hero_id: int | None = Field(default=None, foreign_key="hero.id", primary_key=True)


class HeroBase(SQLModel):
    name: str


class Hero(HeroBase, table=True):
    id: int | None = Field(default=None, primary_key=True)
    powers: list[Power] = Relationship()


class HeroPublic(HeroBase):
    id: int
    powers: list[PowerPublic]


# `members` and `default` are also schema keys that the check skips. Fields with those names must still be checked.
class Team(pydantic.BaseModel, Generic[T]):
    members: list[T]


class Options(TypedDict, Generic[T]):
    type: str
    default: T


@dataclass
class Mission(Generic[T]):
    leader: T


Wrap = Callable[[Any], Any]

# Each case is an annotation, and a function that makes a value for it from a row.
ANNOTATED = {
    "bare": (Hero, lambda hero: hero),
    "in a union": (Hero | int, lambda hero: hero),
    "in a list": (list[Hero], lambda hero: [hero]),
    "in a dataclass": (Mission[Hero], Mission),
    "in a model": (Team[Hero], lambda hero: Team(members=[hero])),
}
UNANNOTATED = {
    "Any": (Any, lambda hero: hero),
    "in a bare dict": (dict, lambda hero: {"heroes": [hero]}),
    "as its base class": (HeroBase, lambda hero: hero),
    "as its base class in a model": (Team[HeroBase], lambda hero: Team(members=[hero])),
}
# Each of these nests an annotation and its value one level deeper.
NESTINGS = [
    lambda kind, value: (list[kind], [value]),
    lambda kind, value: (tuple[int, kind], (1, value)),
    lambda kind, value: (tuple[kind, kind], (value, value)),  # pydantic moves a repeated type to its definitions.
    lambda kind, value: (dict[str, kind], {"hero": value}),
    lambda kind, value: (kind | None, value),
    # A union's schema holds its labelled members in tuples.
    lambda kind, value: (Annotated[kind, pydantic.Tag("hero")] | Annotated[int, pydantic.Tag("id")], value),
    lambda kind, value: (Annotated[kind, pydantic.AfterValidator(lambda same: same)], value),
    lambda kind, value: (Mission[kind], Mission(value)),
    lambda kind, value: (Team[kind], Team(members=[value])),
    lambda kind, value: (Options[kind], Options(type="model", default=value)),
]


def nest(model: SQLModel, nestings: Iterable[Any]) -> tuple[Any, Any]:
    kind, value = type(model), model
    for nesting in nestings:
        kind, value = nesting(kind, value)
    return kind, value


def for_each(cases: dict[str, tuple[Any, Wrap]]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize(("annotation", "wrap"), list(cases.values()), ids=list(cases))


@pytest.fixture
def app() -> rota.App:
    return rota.App("memory://")


@pytest.fixture
def hero() -> Iterator[Hero]:
    """A row whose session has just committed, and is still open."""
    engine = create_engine("sqlite://")
    SQLModel.metadata.create_all(engine)
    with Session(engine) as session:
        hero = Hero(name="ada", powers=[Power(name="flight")])
        session.add(hero)
        session.commit()
        yield hero
    engine.dispose()


@for_each(ANNOTATED | UNANNOTATED)
def test_an_argument_is_refused(app: rota.App, hero: Hero, annotation: Any, wrap: Wrap) -> None:
    @app.task
    def promote(candidate: annotation) -> None: ...

    with pytest.raises(TypeError, match=f"promote: candidate.*: {REFUSAL}"):
        promote.enqueue(wrap(hero))
    assert not app.store.queue().jobs()


def test_an_argument_without_any_annotation_is_refused(app: rota.App, hero: Hero) -> None:
    @app.task
    def promote(candidate): ...

    with pytest.raises(TypeError, match=rf"promote: candidate\[0\]: {REFUSAL}"):
        promote.enqueue([hero])


@for_each(ANNOTATED)
def test_an_annotated_result_is_refused_before_the_task_runs(
    app: rota.App, hero: Hero, annotation: Any, wrap: Wrap
) -> None:
    @app.task
    def recruit() -> annotation:
        return wrap(hero)

    rota.App(app.store).by_name("recruit", queue="default").enqueue()

    with pytest.raises(TypeError, match=f"recruit: result: {REFUSAL}"):
        recruit.enqueue()
    with pytest.raises(TypeError, match=f"recruit: result: {REFUSAL}"):
        app.run(burst=True, signals=False)
    assert [job.attempts for job in app.store.queue().jobs()] == [0]


@for_each(UNANNOTATED)
def test_an_unannotated_result_fails_its_job_without_a_retry(
    app: rota.App, hero: Hero, annotation: Any, wrap: Wrap
) -> None:
    @app.task(backoff=0)
    def recruit() -> annotation:
        return wrap(hero)

    recruit.enqueue()
    app.run(burst=True, signals=False)

    (dead,) = app.store.queue().dead_letters()
    assert REFUSAL in dead.last_error
    assert dead.attempts == 1


@pytest.mark.parametrize("case", list(ANNOTATED | UNANNOTATED))
def test_a_steps_value_is_refused_and_an_annotated_step_does_not_run(app: rota.App, hero: Hero, case: str) -> None:
    annotation, wrap = (ANNOTATED | UNANNOTATED)[case]
    calls = []

    def recruit() -> annotation:
        calls.append("recruit")
        return wrap(hero)

    @app.task(backoff=0)
    def onboard() -> None:
        rota.current_job().step("recruit", recruit)

    onboard.enqueue()
    app.run(burst=True, signals=False)

    (dead,) = app.store.queue().dead_letters()
    assert REFUSAL in dead.last_error
    assert calls == ([] if case in ANNOTATED else ["recruit"])


@pytest.mark.parametrize("depth", [0, 1, 2])
def test_a_codec_refuses_a_row_wherever_it_accepts_its_base_class(hero: Hero, depth: int) -> None:
    for nestings in product(NESTINGS, repeat=depth):
        base_type, base_value = nest(HeroBase(name="ada"), nestings)
        table_type, table_value = nest(hero, nestings)
        base_codec = rota.TypedCodec(base_type)

        assert base_codec.decode(base_codec.encode(base_value)) == base_value
        with pytest.raises(TypeError, match=REFUSAL):
            rota.TypedCodec(table_type)
        for codec in base_codec, rota.TypedCodec(Any):
            with pytest.raises(rota.PayloadError, match=REFUSAL):
                codec.encode(table_value)


LIKE_A_SCHEMA = {"type": "model", "cls": Hero}


class WithDefault(pydantic.BaseModel):
    source: dict[str, Any] = LIKE_A_SCHEMA


class WithMetadata(pydantic.BaseModel):
    source: str = pydantic.Field("heroes", json_schema_extra=LIKE_A_SCHEMA)


class WithErrorContext(pydantic.BaseModel):
    source: Annotated[
        Annotated[str, pydantic.Tag("str")] | Annotated[int, pydantic.Tag("int")],
        pydantic.Discriminator(
            lambda value: type(value).__name__,
            custom_error_type="unknown_source",
            custom_error_message="Not a {type}",
            custom_error_context={"type": "model"},
        ),
    ]


@pytest.mark.parametrize("model", [WithDefault, WithMetadata, WithErrorContext])
def test_data_in_a_schema_is_not_mistaken_for_a_table(model: type[pydantic.BaseModel]) -> None:
    codec = rota.TypedCodec(model)
    value = model(source={} if model is WithDefault else "heroes")

    assert codec.decode(codec.encode(value)) == value


def test_a_shared_model_is_not_checked_once_per_path() -> None:
    """Ten nested diamonds have 1,024 paths to the innermost model."""
    model = leaf = pydantic.create_model("Leaf", size=(int, 0))
    for level in range(10):
        left, right = (pydantic.create_model(f"{side}{level}", inner=(model, ...)) for side in ("Left", "Right"))
        model = pydantic.create_model(f"Level{level}", left=(left | None, None), right=(right | None, None))

    with patch.object(schemas, "is_table", wraps=schemas.is_table) as is_table:
        rota.TypedCodec(model)

    assert 1 <= is_table.call_args_list.count(call(leaf)) <= 2  # pydantic may copy it for each model that names it.


def test_a_row_that_is_not_stored_is_allowed(app: rota.App, hero: Hero) -> None:
    names = []

    @app.task(keep_done=0)
    def promote(candidate: Hero | None = None) -> Hero:
        names.append(rota.current_job().step("look up", lambda row: row.name, hero))
        return hero

    promote.enqueue()
    app.drain()

    assert names == ["ada"]
    assert not app.store.queue().dead_letters()


def test_a_copy_without_a_table_arrives_complete_after_a_commit(app: rota.App, hero: Hero) -> None:
    """This is the advice of the error and of the serialization guide."""

    @app.task
    def promote(candidate: HeroPublic) -> HeroPublic:
        def approve() -> HeroPublic:
            return candidate

        return rota.current_job().step("approve", approve)

    heroes = app.store.queue("heroes", codec=rota.TypedCodec(HeroPublic))
    assert hero.model_dump() == {}

    result = promote.enqueue(HeroPublic.model_validate(hero))
    app.drain()
    heroes.enqueue(HeroPublic.model_validate(hero))

    expected = HeroPublic(id=1, name="ada", powers=[PowerPublic(name="flight")])
    assert result.get(0) == heroes.claim_one().payload == expected


def test_an_async_session_makes_the_copy_in_run_sync(app: rota.App) -> None:
    received = []

    @app.task
    def promote(candidate: HeroPublic) -> None:
        received.append(candidate)

    async def view() -> None:
        engine = create_async_engine("sqlite+aiosqlite://")
        async with engine.begin() as connection:
            await connection.run_sync(SQLModel.metadata.create_all)
        async with AsyncSession(engine) as session:
            session.add(hero := Hero(name="ada", powers=[Power(name="flight")]))
            await session.commit()
            await promote.aenqueue(await session.run_sync(lambda _: HeroPublic.model_validate(hero)))
        await engine.dispose()

    asyncio.run(view())
    app.drain()

    assert received == [HeroPublic(id=1, name="ada", powers=[PowerPublic(name="flight")])]
