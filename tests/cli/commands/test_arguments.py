"""For `--set` and `--arg`, an argument means what the task gets."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from types import ModuleType
from typing import Any
from uuid import UUID

import pytest
from pydantic import BaseModel, Field, RootModel

import rota
from rota.cli import main
from support.cli import Cli, Result
from support.sealed import Sealed

DIGITS = "1.234567890123456789"
ID = UUID("12345678-1234-5678-1234-56781234abcd")
UNSET = object()


@dataclass
class Order:
    total: Decimal | None = None
    currency: str = "EUR"


class Invoice(BaseModel):
    version: str | float = "1.9"
    net_total: Decimal | None = Field(None, alias="netTotal")


class Price(RootModel[Decimal | None]):
    pass


class Speed(Enum):
    FAST = "fast"


@pytest.fixture
def app(url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[rota.App]:
    module = ModuleType("tills")
    module.app = rota.App(url)
    monkeypatch.setitem(sys.modules, "tills", module)
    yield module.app
    module.app.close()


@pytest.fixture
def with_app(app: rota.App, capsys: pytest.CaptureFixture[str]) -> Callable[..., Result]:
    return lambda *args: Result(main([*args, "--app", "tills"]), *capsys.readouterr())


def define(app: rota.App, annotation: Any, default: Any = UNSET) -> tuple[Any, list[Any]]:
    """Return a task with the parameter `x`, and the list of what it gets."""
    got: list[Any] = []

    def take(x):
        got.append(x)

    take.__annotations__ = {"x": annotation}
    take.__defaults__ = None if default is UNSET else (default,)
    return app.task(name="take")(take), got


@pytest.mark.parametrize(
    ("annotation", "old", "assignment", "expected", "needs_app"),
    [
        (Any, "1.9", "x=1.10", "1.10", False),
        (Any, "yes", "x=true", "true", False),
        (str, "01234", "x=90210", "90210", False),
        (Any, "a", "x=null", None, False),
        (Any, "a", "x=[1]", [1], False),
        (Any, 1, 'x="2"', "2", False),
        (Any, 1.5, "x=2.50", 2.5, False),
        (Decimal, Decimal(1), "x=19.90", Decimal("19.90"), False),
        (Any, Decimal(1), f"x={DIGITS}", Decimal(DIGITS), False),
        (Any, date(2030, 1, 1), "x=2030-01-31", date(2030, 1, 31), False),
        (Any, date(2030, 1, 1), 'x="soon"', "soon", False),
        (Any, ("1.9", 2), "x.0=1.10", ("1.10", 2), False),
        (Decimal | None, None, f"x={DIGITS}", Decimal(DIGITS), True),
        (Order, Order(), "x.total=19.90", Order(Decimal("19.90")), True),
        (Order, Order(), f'x={{"total": {DIGITS}}}', Order(Decimal(DIGITS)), True),
        (list[Decimal], [], "x=[1.10, 2]", [Decimal("1.10"), Decimal(2)], True),
        (dict[int, Decimal], {}, 'x={"1": 1.10}', {1: Decimal("1.10")}, True),
        (dict[Speed, Decimal], {}, 'x={"fast": 1.10}', {Speed.FAST: Decimal("1.10")}, True),
        (Invoice, Invoice(), "x.version=1.10", Invoice(version="1.10"), True),
        (Invoice, Invoice(), f"x.netTotal={DIGITS}", Invoice(netTotal=Decimal(DIGITS)), True),
        (Invoice, Invoice(), f'x={{"netTotal": {DIGITS}}}', Invoice(netTotal=Decimal(DIGITS)), True),
        (Price, Price(None), f"x={DIGITS}", Price(Decimal(DIGITS)), True),
    ],
)
def test_value_arrives_as_it_was_typed(
    app: rota.App, with_app: Any, cli: Cli, annotation: Any, old: Any, assignment: str, expected: Any, needs_app: bool
) -> None:
    """Contract: Q17."""
    task, got = define(app, annotation)
    for run in [with_app] if needs_app else [with_app, cli]:
        assert run("update", str(task.enqueue(old).id), "--set", assignment).code == 0
        app.drain()

        assert repr(got.pop()) == repr(expected)


def test_default_and_kwargs_count_as_the_old_value(app: rota.App, with_app: Any) -> None:
    """Contract: Q17."""
    got = []

    @app.task
    def install(version="1.9", **extra):
        got.append((version, extra))

    with_app("update", str(install.enqueue(python="3.9").id), "--set", "version=1.10", "--set", "python=3.10")
    app.drain()

    assert got == [("1.10", {"python": "3.10"})]


@pytest.mark.parametrize("old", ["seven", {"__date__": "2030-01-01"}])
def test_signature_overrules_the_old_type(app: rota.App, with_app: Any, old: Any) -> None:
    """Contract: Q17."""
    _, got = define(app, int)

    with_app("update", str(app.store.queue().enqueue({"x": old}, name="take")), "--set", "x=7")
    app.drain()

    assert got == [7]


@pytest.mark.parametrize(
    ("old", "assignment"),
    [
        (date(2030, 1, 1), "x=2030-02-31"),
        (Decimal(1), "x=1,50"),
        (b"a", "x=text"),
        (ID, "x.hex=1"),
        (None, f"x={DIGITS}"),
    ],
)
def test_value_that_would_change_on_the_way_is_refused(app: rota.App, cli: Cli, old: Any, assignment: str) -> None:
    """Contract: Q17."""
    job = define(app, Any)[0].enqueue(old)
    before = job.record()

    assert (cli("update", str(job.id), "--set", assignment).code, job.record()) == (2, before)


@pytest.mark.parametrize(
    ("annotation", "value", "other", "wanted"),
    [
        (str, "EUR", "USD", "x=EUR"),
        (int | None, None, 1, "x=null"),
        (Decimal, Decimal("1.50"), Decimal(2), "x=1.5"),
        (Any, Decimal("1.50"), Decimal(2), "x=1.5"),
        (UUID, ID, UUID(int=0), f"x={ID.hex.upper()}"),
        (datetime, datetime(2030, 1, 1, tzinfo=UTC), datetime(2030, 1, 1), "x=2030-01-01T01:00+01:00"),
        (timedelta, timedelta(hours=1), timedelta(0), "x=PT1H"),
        (Speed | None, Speed.FAST, None, "x=fast"),
        (Order, Order(), Order(currency="USD"), "x.currency=EUR"),
    ],
)
def test_filter_matches_defaults_and_other_spellings(
    app: rota.App, with_app: Any, annotation: Any, value: Any, other: Any, wanted: str
) -> None:
    """Contract: Q19."""
    task, _ = define(app, annotation, value)
    ids = [task.enqueue().id, task.enqueue(value).id]
    task.enqueue(other)

    found = with_app("jobs", "--arg", wanted, "--json")

    assert (sorted(job["id"] for job in found.json), found.err) == (ids, "")
    assert with_app("cancel", "--arg", wanted, "--dry-run", "--json").json["ids"] == ids


def test_filter_without_the_app_says_what_it_skipped(app: rota.App, cli: Cli) -> None:
    """Contract: Q19."""
    task, _ = define(app, str, "EUR")
    task.enqueue("USD")
    assert cli.ok("jobs", "--arg", "x=EUR").err == ""
    task.enqueue()
    task.enqueue()

    assert cli.ok("cancel", "--arg", "x=EUR", "--yes").err.count("skipped the jobs that lack 'x'") == 1


def test_filter_does_not_ask_for_the_app_that_it_has(app: rota.App, with_app: Any) -> None:
    """Contract: Q19."""
    app.store.queue().enqueue({"args": [], "kwargs": {}}, name="django_task")

    warning = with_app("jobs", "--arg", "kwargs.x=1").err

    assert ("tills has no @app.task 'django_task'" in warning, "--app" in warning) == (True, False)


def test_filter_finds_a_job_that_does_not_fit_its_task(app: rota.App, with_app: Any) -> None:
    """Contract: Q19."""

    @app.task(name="send")
    def send(order: int, currency: str = "EUR", marker: Any = UNSET) -> None: ...

    job_id = app.store.queue().enqueue({"order": "seven"}, name="send")

    assert [job["id"] for job in with_app("jobs", "--arg", "currency=EUR", "--json").json] == [job_id]
    assert with_app("jobs", "--arg", "currency=USD", "--json").json == []


def test_app_supplies_the_codec_of_a_queues_handler(app: rota.App, with_app: Any, cli: Cli) -> None:
    """Contract: P3."""
    app.handler("events", codec=Sealed())(lambda job: None)
    events = app.store.queue("events", codec=Sealed())
    ids = [events.enqueue({"x": 1}), define(app, int)[0].enqueue(1).id]

    assert cli("update", "--arg", "x=1", "--set", "x=2", "--yes").code == 2
    assert with_app("update", "--arg", "x=1", "--set", "x=2", "--yes").code == 0

    assert [events.get_job(ids[0]).payload, app.store.queue().get_job(ids[1]).payload] == [{"x": 2}] * 2
