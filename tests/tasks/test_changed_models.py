"""Changes to a pydantic model between a producer's release and a worker's that must stay harmless."""

import json
import math
import uuid
from datetime import date
from enum import Enum, StrEnum
from typing import Annotated, Generic, Literal, TypeVar

import pydantic
import pytest
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, SecretStr

import rota

T = TypeVar("T")
GO = rota.Signal("go", bool)


def quote(extra="ignore", **fields):
    return pydantic.create_model("Quote", __config__=ConfigDict(extra=extra), net=(int, ...), **fields)


@pytest.fixture
def store():
    with rota.open("memory://?codec=json") as store:
        yield store


def deliver(store, value, reader=None, writer=None):
    """Enqueue a value with one annotation, and return what a task with another receives, and the stored payload."""
    arrived, writer = [], writer or type(value)

    def release(annotation):
        app = rota.App(store)

        @app.task
        def take(value: annotation) -> None:
            arrived.append(value)

        return app, take

    payload = json.dumps(release(writer)[1].enqueue(value).record().payload)
    release(reader or writer)[0].drain()
    return *arrived, payload


# Arguments

OldMode, NewMode = Enum("Mode", {"GONE": 1, "FAST": 2}), Enum("Mode", {"FAST": 2})
Cents = Annotated[int, AfterValidator(lambda euros: euros * 100)]
Divisor = Annotated[int, AfterValidator(lambda value: value if 60 % value == 0 else 1)]


@pytest.mark.parametrize(
    ("old", "new", "allowed"),
    [
        pytest.param(quote("forbid", fee=(int, 2)), quote("forbid"), [{}], id="removed, extras forbidden"),
        pytest.param(quote("forbid"), quote("forbid", fee=(int, 2)), [{"fee": 2}], id="added, extras forbidden"),
        pytest.param(quote("allow", fee=(int, 2)), quote("allow"), [{}], id="removed, extras allowed"),
        pytest.param(quote(fee=(int, 0)), quote(fee=(str, "none")), [{"fee": "none"}], id="another type"),
        pytest.param(quote(fee=(int, 0)), quote(fee=(int, Field(1, ge=1))), [{"fee": 1}], id="a new limit"),
        pytest.param(quote(fee=(int | None, None)), quote(fee=(int, 5)), [{"fee": 5}], id="no longer optional"),
        pytest.param(
            quote(mode=(OldMode, OldMode.GONE)),
            quote(mode=(NewMode, NewMode.FAST)),
            [{"mode": NewMode.FAST}],
            id="a removed member",
        ),
        pytest.param(
            quote(fee=(Cents, 5)), quote(fee=(Cents, 6)), [{"fee": 5}, {"fee": 6}], id="a converting validator"
        ),
        pytest.param(quote(n=(Divisor, 0)), quote(n=(Divisor, 2)), [{"n": 0}, {"n": 2}], id="a failing validator"),
    ],
)
def test_a_field_that_nobody_set_may_change(store, old, new, allowed):
    arrived, _ = deliver(store, old(net=1), new)

    assert arrived.model_dump() in [{"net": 1} | fields for fields in allowed]


def test_what_a_model_derives_agrees_with_its_fields(store):
    def release(rate):
        class Quote(BaseModel):
            net: int
            vat: int = rate
            _derived: tuple

            def model_post_init(self, context):
                self._derived = self.net + self.vat, set(self.model_fields_set)

        return Quote

    arrived, _ = deliver(store, release(19)(net=100), release(21))

    assert arrived._derived == (100 + arrived.vat, {"net"})


def test_a_value_that_has_arrived_can_be_passed_on(store):
    percent = Annotated[int, pydantic.PlainSerializer(lambda value: f"{value}%")]
    arrived, _ = deliver(store, quote(vat=(percent, 19))(net=1), quote(vat=(percent, 21)))

    assert deliver(store, arrived)[0] == arrived


def test_defaults_that_cannot_be_stored_arrive(store):
    model = quote(
        careless=(int, None),
        sentinel=(object, Field(default_factory=lambda: ..., exclude=True)),
        missing=(int | None, Enum("Missing", "IT").IT),
        token=(SecretStr, SecretStr("hunter2")),
        limit=(float | None, math.inf),
    )

    arrived, _ = deliver(store, model(net=1))

    assert (arrived, arrived.model_fields_set) == (model(net=1), {"net"})


def test_a_secret_default_is_not_stored_and_follows_a_rotation(store):
    def release(key, pin):
        hidden = {"pin": (int, Field(pin, repr=False)), "code": (int, Field(pin, exclude=True))}
        return quote(vat=(int, 19), key=(str, key), raw=(bytes, key.encode()), **hidden)

    arrived, payload = deliver(store, release("hunter2", 471147)(net=1), release("rotated", 1))

    assert ("hunter2" in payload, "471147" in payload, arrived.key) == (False, False, "rotated")


@pytest.mark.parametrize("vat", [19, 21])
def test_a_partial_update_stays_partial(store, vat):
    def release(vat):
        line = quote(vat=(int, vat), note=(str | None, None))
        return pydantic.create_model("Patch", lines=(list[line], ...), active=(bool, vat == 19))

    patch = {"lines": [{"net": 1}, {"net": 2, "vat": 19}, {"net": 3, "note": None}]}

    assert deliver(store, release(19)(**patch), release(vat))[0].model_dump(exclude_unset=True) == patch


def test_a_value_arrives_as_the_class_that_is_annotated(store):
    stored, public = StrEnum("Stored", "PAID"), StrEnum("Public", "PAID")

    class Page(BaseModel, Generic[T]):
        items: list[T]

    class Numbers(Page[int]): ...

    assert deliver(store, stored.PAID, writer=public)[0] is public.PAID
    for annotation in Page[int], Page[int] | str, Numbers:
        assert deliver(store, Page(items=[1]), writer=annotation)[0].items == [1]


def test_a_parameter_beside_a_model_can_get_an_annotation(store):
    model, old, new = quote(vat=(int, 19)), rota.App(store), rota.App(store)

    @old.task(name="take")
    def before(value: model, day) -> int: ...

    @new.task(name="take")
    def after(value: model, day: date) -> int:
        return day.year

    result = before.enqueue(model(net=1), date(2030, 1, 1))
    new.drain()

    assert result.get(0) == 2030


@pytest.mark.long
def test_defaults_do_not_take_a_long_list_over_the_size_limit(store):
    model = quote(**{f"option_{number}": (int, number) for number in range(10)})

    assert len(deliver(store, [model(net=1)] * 10_000, writer=list[model])[0]) == 10_000


def test_a_result_that_is_read_by_name_keeps_its_shape(store):
    model, worker = quote(vat=(int, 19)), rota.App(store)

    @worker.task
    def keyed() -> dict[str, list[model]]:
        return {"a": [model(net=1)]}

    result = rota.App(store).by_name("keyed", keep_done=60).enqueue()
    worker.drain()

    assert {key: [each["net"] for each in value] for key, value in result.get(0).items()} == {"a": [1]}


# The items of a gather

CHANGES = {
    "a first default": (quote(), quote(vat=(int, 19))),
    "a field is added": (quote(vat=(int, 19)), quote(vat=(int, 19), fee=(int, 2))),
    "a field is removed": (quote(vat=(int, 19), fee=(int, 2)), quote(vat=(int, 19))),
    "another default": (quote(vat=(int, 19)), quote(vat=(int, 21))),
    "None becomes 5": (quote(vat=(int | None, None)), quote(vat=(int | None, 5))),
    "a list gets a member": (quote(tags=(list[str], [])), quote(tags=(list[str], ["x"]))),
    "a tagged model": tuple(quote(kind=(Literal["q"], "q"), vat=(int, vat)) for vat in (19, 21)),
    "a factory becomes a constant": (quote(vat=(int, Field(default_factory=lambda: 19))), quote(vat=(int, 21))),
}


def gather_across(store, before, after, source):
    """Gather with one model, resume the workflow with another, and return its record."""

    def release(model):
        app = rota.App(store)

        def quotes() -> list[model]:
            return [model(net=1), model(net=2)]

        @app.task
        def child(value: model, by_number: dict[int, model]) -> int:
            return value.net

        @app.task
        def parent(given: list[model]) -> list[int]:
            job = rota.current_job()
            values = job.step("quotes", quotes) if source == "step" else given if source == "argument" else quotes()
            results = job.gather("children", [child.item(value, {7: value}) for value in values])
            job.receive(GO, timeout=3600)
            return results

        return app, parent

    old, parent = release(before)
    result = parent.enqueue([before(net=1), before(net=2)])
    old.drain(raises=False)
    result.send(GO, True)
    release(after)[0].drain(raises=False)
    return result.record()


@pytest.mark.parametrize(
    ("change", "source"),
    [
        (change, source)
        for change in CHANGES
        for source in ("code", "argument", "step")
        if not (source == "code" and "factory" in change)  # What a factory makes is part of the items.
    ],
)
def test_a_gather_survives_a_change_to_fields_that_nobody_set(store, change, source):
    record = gather_across(store, *CHANGES[change], source)

    assert (record.state, record.result) == ("done", [1, 2]), record.last_error


def test_a_gather_notices_items_with_newly_generated_ids(store):
    model = quote(id=(uuid.UUID, Field(default_factory=uuid.uuid4)))

    record = gather_across(store, model, model, "code")

    assert record.state == "dead"
    assert "different items" in record.last_error
