"""A task that is defined again: by a reload, or by a factory, whose tasks must not run each other's jobs."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import pytest

import rota

SENT: list[str] = []


@pytest.fixture(autouse=True)
def _forget() -> None:
    SENT.clear()


def send(text: str) -> None:
    SENT.append(text)


def logged(function: Any) -> Any:
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


def logged_without_wraps(function: Any) -> Any:
    def wrapper() -> None:
        function()

    return wrapper


class Exporter:
    def __init__(self, region: str) -> None:
        self.region = region

    @logged
    def export(self) -> None:
        send(self.region)


def closure(app: rota.App, region: str, deliver: Any = send, **options: Any) -> Any:
    @app.task(**options)
    def export() -> None:
        deliver(region)

    return export


def default(app: rota.App, region: str, deliver: Any = send, **options: Any) -> Any:
    @app.task(**options)
    def export(to: str = region) -> None:
        deliver(to)

    return export


def nested_closure(app: rota.App, region: str, deliver: Any = send, **options: Any) -> Any:
    def describe() -> str:
        return region

    @app.task(**options)
    def export() -> None:
        deliver(describe())

    return export


def instance(app: rota.App, region: str, **options: Any) -> Any:
    return app.task(**options)(Exporter(region).export)


FACTORIES = [closure, default, nested_closure, instance]


@pytest.mark.parametrize("make", FACTORIES)
def test_a_factorys_second_task_needs_its_own_name(app: rota.App, make: Callable[..., Any]) -> None:
    europe = make(app, "eu")
    with pytest.raises(ValueError, match=r"two tasks are named 'export'.*name="):
        make(app, "us")

    europe.enqueue()
    make(app, "us", name="export_us").enqueue()
    app.drain()
    assert SENT == ["eu", "us"]


def test_a_factorys_second_microbatch_needs_its_own_name(app: rota.App) -> None:
    def make(region: str, deliver: Any = send) -> None:
        @app.microbatch(size=2)
        def export(items: list[int]) -> None:
            deliver(region)

    make("eu")
    with pytest.raises(ValueError, match="two tasks are named 'export'"):
        make("us")


def test_libraries_from_one_factory_cannot_both_be_included(app: rota.App) -> None:
    libraries = {region: rota.App() for region in ("eu", "us")}
    for region, library in libraries.items():
        closure(library, region)

    app.include(libraries["eu"])
    with pytest.raises(ValueError, match="two tasks are named 'export'"):
        app.include(libraries["us"])


@pytest.mark.parametrize("make", FACTORIES)
def test_a_factory_may_run_again_with_the_same_values(app: rota.App, make: Callable[..., Any]) -> None:
    make(app, "eu")
    make(app, "eu").enqueue()

    app.drain()
    assert SENT == ["eu"]


@pytest.mark.parametrize("is_library", [False, True])
def test_a_task_whose_decorators_were_replaced_refuses_to_enqueue(app: rota.App, is_library: bool) -> None:
    owner = rota.App() if is_library else app
    if is_library:
        app.include(owner)
    first, second = (owner.task(logged(send)) for _ in range(2))

    for enqueue in (first.enqueue, first.item, first.using(delay=1).enqueue):
        with pytest.raises(ValueError, match=r"task 'send' was defined again with another function.*name="):
            enqueue("first")
    second.enqueue("second")
    app.drain()
    assert SENT == ["second"]


@pytest.mark.parametrize("decorator", [logged, logged_without_wraps])
def test_an_old_handle_runs_the_reloaded_code(app: rota.App, decorator: Any, caplog: pytest.LogCaptureFixture) -> None:
    def run_cell(text: str) -> Any:
        cell = {"__name__": "cell", "app": app, "decorator": decorator, "send": send}
        exec(f"@app.task(name='export')\n@decorator\ndef export() -> None: send({text!r})", cell)
        return cell["export"]

    old = run_cell("old")
    run_cell("new")
    old.enqueue()

    app.drain()
    assert (SENT, caplog.messages) == (["new"], [])
