"""Handlers that return their work instead of doing it."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Generator
from typing import Any

import rota


def plain(function: Callable[..., Any]) -> Callable[..., Any]:
    """Hide what kind of function this is, as many decorators do."""

    @functools.wraps(function)
    def call(payload: Any) -> Any:
        return function(payload)

    return call


class Request:
    """Some libraries return such an object instead of a coroutine."""

    def __await__(self) -> Generator[Any, Any]:
        yield from ()


@plain
def coroutine(payload: Any) -> Any:
    return asyncio.sleep(0)


@plain
def generator(payload: Any) -> Any:
    yield payload


@plain
async def async_generator(payload: Any) -> Any:
    yield payload


@plain
def awaitable(payload: Any) -> Request:
    return Request()


@plain
def lazy(payload: Any) -> Any:
    return map(print, [payload])


@plain
def outcome(payload: Any) -> rota.Fail:
    return rota.Fail("wrong number")


FUNCTIONS: dict[str, Callable[[Any], Any]] = {
    "coroutine": coroutine,
    "generator": generator,
    "async_generator": async_generator,
    "awaitable": awaitable,
    "lazy": lazy,
    "outcome": outcome,
}
MESSAGES = {
    "coroutine": "returned a coroutine that was never awaited",
    "generator": "returned a lazy generator that was never consumed",
    "async_generator": "returned a lazy async_generator that was never consumed",
    "lazy": "returned a lazy map",
    "awaitable": "returned a Request that was never awaited",
    "outcome": "returned Fail(…): raise it",
}
NOT_RETRIED = ("generator", "async_generator", "lazy")


class Unloadable:
    """A result that can be pickled but not unpickled."""

    def __reduce__(self) -> Any:
        return (int, ("no number",))


def result_that_cannot_be_received(payload: Any) -> Any:
    return Unloadable()
