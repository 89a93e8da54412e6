"""A job calls a decorated function as a direct call would, or `enqueue` refuses it."""

from __future__ import annotations

import asyncio
import functools
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import closing
from contextvars import ContextVar
from datetime import date
from typing import Any

import pytest

import rota


@pytest.fixture
def app() -> Iterator[rota.App]:
    with closing(rota.App("memory://")) as app:
        yield app


def passthrough(function: Any) -> Any:
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


def blocking(function: Any) -> Any:
    return functools.wraps(function)(lambda: asyncio.run(function()))


def report(session: Any, day: date) -> str:
    return f"{session} {day.year}"


@pytest.mark.parametrize("decorate", [passthrough, blocking])
@pytest.mark.parametrize("mode", ["drain", "run"])
def test_a_plain_decorator_may_wrap_an_async_function(app: rota.App, decorate: Callable[[Any], Any], mode: str) -> None:
    @app.task
    @decorate
    async def identify() -> int:
        await asyncio.sleep(0)
        return rota.current_job().id

    result = identify.enqueue()
    app.drain() if mode == "drain" else app.run(burst=True)
    assert result.get(wait=0) == result.id


def test_a_wrapper_with_explicit_parameters_may_supply_arguments(app: rota.App) -> None:
    task = app.task(passthrough(functools.wraps(report)(lambda day: report("session", day))))
    result = task.enqueue(date(2030, 1, 1))
    app.drain()
    assert result.get(wait=0) == "session 2030"


def test_a_call_that_the_wrapper_rejects_is_refused(app: rota.App) -> None:
    task: Any = app.task(functools.wraps(report)(lambda **kwargs: report(**kwargs)))
    with pytest.raises(TypeError, match="its decorator does not accept this call"):
        task.enqueue("session", date(2030, 1, 1))


def test_a_decorator_above_the_task_is_refused(app: rota.App, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.modules[__name__], "report", passthrough(app.task(report)))
    with pytest.raises(TypeError, match="jobs would skip the decorator"):
        app.run(burst=True)


def test_a_sync_task_sees_the_context_variables_of_async_middleware(app: rota.App) -> None:
    tenant = ContextVar("tenant", default="nobody")

    @app.around
    async def select_tenant() -> AsyncIterator[None]:
        token = tenant.set("ada")
        yield
        tenant.reset(token)

    @app.task
    def identify() -> str:
        return tenant.get()

    result = identify.enqueue()
    app.drain()
    assert (result.get(wait=0), tenant.get()) == ("ada", "nobody")


class Digests:
    def send(self, user: int = 0) -> int:
        return user

    @passthrough
    def send_decorated(self, user: int = 0) -> int:
        return user

    def send_as(self, cls) -> int:
        return cls

    @classmethod
    def send_to_all(cls, user: int = 0) -> int:
        return user

    @staticmethod
    def send_static(user: int = 0) -> int:
        return user


def bound_for_celery(self, user: int = 0) -> int:
    return user


def annotated_self(self: int) -> int:
    return self


def classify(cls) -> int:
    return cls


@pytest.mark.parametrize(
    "function", [bound_for_celery, Digests.send, Digests.send_decorated, Digests.send_to_all.__func__]
)
def test_self_does_not_take_the_first_argument(app: rota.App, function: Any) -> None:
    """Contract: P6."""
    task = app.task(function)

    for use in (lambda: task.enqueue(42), lambda: app.run(burst=True)):
        with pytest.raises(TypeError, match=r"(self|cls) would receive the first argument.*current_job") as caught:
            use()
        assert ("__signature__" in str(caught.value)) == (function is Digests.send_decorated)
    assert app.store.queues() == []


def test_self_does_not_take_the_items_of_a_microbatch(app: rota.App) -> None:
    with pytest.raises(TypeError, match="self would receive the first argument"):
        app.microbatch(size=10)(bound_for_celery).enqueue(42)


@pytest.mark.parametrize(
    "function",
    [
        Digests().send,
        Digests().send_decorated,
        passthrough(Digests().send_as),
        Digests.send_to_all,
        Digests.send_static,
        annotated_self,
        classify,
        functools.wraps(bound_for_celery)(lambda user: bound_for_celery(None, user)),
    ],
)
def test_self_may_be_bound_supplied_or_annotated(app: rota.App, function: Any) -> None:
    """Contract: P6."""
    result = app.task(function).enqueue(42)
    app.drain()

    assert result.get(wait=0) == 42


@pytest.mark.parametrize("target", [functools.partial(classify), int, functools.cache(classify)])
def test_another_callable_runs_through_a_function(app: rota.App, target: Any) -> None:
    with pytest.raises(TypeError, match="write a function that calls it"):
        app.task(target)

    @app.task
    def call(value: int) -> int:
        return target(value)

    result = call.enqueue(42)
    app.drain()
    assert result.get(wait=0) == 42
