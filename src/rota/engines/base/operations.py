"""Decorators that turn a generator of statements into an engine method.

    class PostgresQueue:
        executor: Executor

        @operation
        def cancel(self, job_id: int) -> Steps[bool]:
            rows = yield CANCEL, (self.name, job_id)
            return bool(rows[0][0])

`queue.cancel(7)` blocks, and `await run_async(queue.cancel, 7)` does not. Outside a transaction, each statement
commits by itself and may use a different connection, so each must leave the store consistent.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar

from rota.engines.base.statements import Steps

P = ParamSpec("P")
T = TypeVar("T")


class Executor(Protocol):
    """Runs operations on a connection pool, in a transaction, or on the application's own connection."""

    def run(self, steps: Steps[T], *, read_only: bool) -> T:
        """Run an operation. Only `read_only` statements may be repeated after a lost reply."""

    async def run_async(self, steps: Steps[T], *, read_only: bool) -> T:
        """Run an operation without blocking the event loop."""


class HasExecutor(Protocol):
    """An object with operations."""

    @property
    def executor(self) -> Executor: ...


class BoundOperation(Generic[P, T]):
    """An operation bound to an instance, like a bound method."""

    def __init__(self, function: Callable[..., Steps[T]], instance: HasExecutor, read_only: bool) -> None:
        self._function = function
        self._instance = instance
        self._read_only = read_only

    def steps(self, *args: P.args, **kwargs: P.kwargs) -> Steps[T]:
        """Return the operation's statements, for a caller that runs them itself."""
        return self._function(self._instance, *args, **kwargs)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        steps = self._function(self._instance, *args, **kwargs)
        return self._instance.executor.run(steps, read_only=self._read_only)

    async def run_async(self, *args: P.args, **kwargs: P.kwargs) -> T:
        """Run the operation without blocking the event loop."""
        steps = self._function(self._instance, *args, **kwargs)
        return await self._instance.executor.run_async(steps, read_only=self._read_only)


class Operation(Generic[P, T]):
    """The descriptor behind `operation` and `read_operation`."""

    def __init__(self, function: Callable[Concatenate[Any, P], Steps[T]], read_only: bool) -> None:
        self._function = function
        self._read_only = read_only
        self.__doc__ = function.__doc__

    def __get__(self, instance: Any, owner: type[Any] | None = None) -> Operation[P, T] | BoundOperation[P, T]:
        return self if instance is None else BoundOperation(self._function, instance, self._read_only)


# To type checkers an operation is a plain method, so that they compare engines with `protocol.py`.


def operation(function: Callable[Concatenate[Any, P], Steps[T]]) -> Callable[Concatenate[Any, P], T]:
    """Declare an operation that may write."""
    return Operation(function, read_only=False)  # type: ignore[return-value]


def read_operation(function: Callable[Concatenate[Any, P], Steps[T]]) -> Callable[Concatenate[Any, P], T]:
    """Declare an operation that is safe to repeat."""
    return Operation(function, read_only=True)  # type: ignore[return-value]


async def run_async(method: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run an operation without blocking the event loop."""
    assert isinstance(method, BoundOperation)
    result: T = await method.run_async(*args, **kwargs)
    return result
