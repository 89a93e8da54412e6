"""Declarations and inputs that are refused, because they would not mean what they seem to."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from typing import Any

import pytest
from werkzeug.datastructures import MultiDict

import rota


@pytest.mark.parametrize(
    ("option", "first", "second"),
    [("rate", "1000/d", "10/s"), ("max_running", 1, 2), ("ordered", True, False), ("limits", ["a"], ["b"])],
)
def test_an_app_cannot_declare_two_values_of_a_stored_option(
    app: rota.App, option: str, first: Any, second: Any
) -> None:
    app.queue("mail", **{option: first})

    with pytest.raises(ValueError, match=f"queue 'mail' is declared with both {option}="):
        app.queue("mail", **{option: second})
    app.queue("mail", **{option: first})


def test_declarations_of_a_queue_add_up_and_override_a_library(app: rota.App) -> None:
    library = rota.App()
    library.queue("mail", max_running=1)
    app.include(library)
    app.queue("mail", rate="10/s", concurrency=1)
    app.queue("mail", rate=rota.Rate(10), max_running=5, concurrency=2)

    app.task(name="send", queue="mail")(lambda: None)
    app.run(burst=True, signals=False)

    options = app.store.queue("mail").options()
    assert (options["rate"], options["max_running"]) == ("10/s", 5)


@pytest.mark.parametrize("text", ["false", "0", b"no"])
def test_a_switch_refuses_text(app: rota.App, text: Any) -> None:
    for name, use in [
        ("qualified_names", lambda: rota.App(qualified_names=text)),
        ("eager", lambda: app.testing(eager=text).__enter__()),
        ("raises", lambda: app.testing(raises=text).__enter__()),
        ("raises", lambda: app.drain(raises=text)),
        ("raises", lambda: app.drain_one(raises=text)),
        ("raises", lambda: asyncio.run(app.adrain(raises=text))),
    ]:
        with pytest.raises(TypeError, match=f"{name} must be True or False, got .*, which has counted as True"):
            use()


@pytest.mark.parametrize("value", [0, 1, None, ""])
def test_a_switch_takes_other_values_by_their_truth(value: Any) -> None:
    @rota.App(qualified_names=value).task
    def send() -> None: ...

    assert (send.name != "send") == bool(value)


def test_enqueue_many_refuses_a_data_frame_but_takes_a_column(app: rota.App) -> None:
    class Series:
        def keys(self) -> None: ...

        def __iter__(self) -> Iterator[str]:
            return iter("ab")

    class DataFrame(Series):
        columns = ("a", "b")

    queue = app.store.queue("rows")

    with pytest.raises(TypeError, match=r'column names: pass frame\.to_dict\("records"\)'):
        queue.enqueue_many(DataFrame())
    queue.enqueue_many(Series())

    assert [job.payload for job in queue.jobs()] == ["a", "b"]


@pytest.mark.parametrize("route", ["unannotated", "dict", "mapping", "nested", "by name", "queue", "typed queue"])
def test_a_form_is_refused_only_if_it_has_several_values_for_a_key(app: rota.App, route: str) -> None:
    @app.task
    def subscribe(anything: Any = None, bare: dict = {}, typed: Mapping[str, Any] = {}) -> None: ...  # type: ignore[type-arg]  # noqa: B006

    enqueue = {
        "unannotated": lambda form: subscribe.enqueue(form),
        "dict": lambda form: subscribe.enqueue(bare=form),
        "mapping": lambda form: subscribe.enqueue(typed=form),
        "nested": lambda form: subscribe.enqueue([{"form": form}]),
        "by name": lambda form: app.by_name("elsewhere").enqueue(form=form),
        "queue": lambda form: app.store.queue("default").enqueue({"form": form}),
        "typed queue": lambda form: app.store.queue("default", codec=rota.TypedCodec(dict[str, Any])).enqueue(form),
    }[route]

    with pytest.raises((TypeError, rota.PayloadError), match=r"several values for 'topics'.*dict\(form\.lists\(\)\)"):
        enqueue(MultiDict([("topics", "news"), ("topics", "offers")]))
    assert not app.store.queue("default").jobs()
    if route not in ("mapping", "typed queue"):
        enqueue(MultiDict([("topics", "news")]))
        assert "{'topics': 'news'}" in str(app.store.queue("default").jobs()[0].payload)
