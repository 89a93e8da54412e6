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
