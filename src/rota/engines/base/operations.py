"""Decorators that turn a generator of statements into an engine method.

    class PostgresQueue:
        executor: StatementRunner

        @operation
        def cancel(self, job_id: int) -> Steps[bool]:
            rows = yield CANCEL, (self.name, job_id)
            return bool(rows[0][0])

`queue.cancel(7)` blocks, and `await run_async(queue.cancel, 7)` does not. Outside a transaction, each statement
commits by itself and may use a different connection, so each must leave the store consistent.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Concatenate, Protocol

from rota.engines.base.statements import Steps


class StatementRunner(Protocol):
    """Runs operations on a connection pool, in a transaction, or on the application's own connection."""

    def run[T](self, steps: Steps[T], *, read_only: bool) -> T:
        """Run an operation. Only `read_only` statements may be repeated after a lost reply."""

    async def run_async[T](self, steps: Steps[T], *, read_only: bool) -> T:
        """Run an operation without blocking the event loop."""


class BoundOperation:
    """An operation bound to an instance that has an `executor`, like a bound method."""

    def __init__(self, function: Callable[..., Steps[Any]], instance: Any, read_only: bool) -> None:
        self.steps = partial(function, instance)
        """Returns the operation's statements, for a caller that runs them itself."""
        self.executor: StatementRunner = instance.executor
        self.read_only = read_only

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.executor.run(self.steps(*args, **kwargs), read_only=self.read_only)


class Operation:
    """The descriptor behind `operation` and `read_operation`."""

    def __init__(self, function: Callable[..., Steps[Any]], read_only: bool) -> None:
        self._function = function
        self._read_only = read_only

    def __get__(self, instance: Any, owner: type[Any] | None = None) -> Operation | BoundOperation:
        return self if instance is None else BoundOperation(self._function, instance, self._read_only)


# To type checkers an operation is a plain method, so that they compare engines with `protocol.py`.


def operation[**P, T](function: Callable[Concatenate[Any, P], Steps[T]]) -> Callable[Concatenate[Any, P], T]:
    """Declare an operation that may write."""
    return Operation(function, read_only=False)  # type: ignore[return-value]


def read_operation[**P, T](function: Callable[Concatenate[Any, P], Steps[T]]) -> Callable[Concatenate[Any, P], T]:
    """Declare an operation that is safe to repeat."""
    return Operation(function, read_only=True)  # type: ignore[return-value]


async def run_async[**P, T](method: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run an operation without blocking the event loop."""
    assert isinstance(method, BoundOperation)
    result: T = await method.executor.run_async(method.steps(*args, **kwargs), read_only=method.read_only)
    return result
