"""Operations of the engine: methods that are generators of statements, for every kind of connection.

    class PostgresQueue:
        runner: Runner

        @operation
        def cancel(self, job_id: int) -> Steps[bool]:
            rows = yield CANCEL, (self.name, job_id)
            return bool(rows[0][0])

``queue.cancel(7)`` runs the operation in this thread, and ``await queue.cancel.run_async(7)`` on the running event
loop.

Each statement is atomic by itself, so it runs in autocommit, and no operation needs a transaction around its
statements. If an operation is interrupted between two of them, what was committed is complete.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, overload

from rota.engines.base.driving import Interrupt
from rota.engines.base.statements import Steps

P = ParamSpec("P")
T = TypeVar("T")


class Runner(Protocol):
    """Runs operations on connections of the engine, in a transaction, or on the caller's own connection."""

    def run(self, steps: Steps[T], *, reads: bool) -> T:
        """Run an operation. If it only ``reads``, its statements are repeated after the connection broke."""

    async def run_async(self, steps: Steps[T], *, reads: bool) -> tuple[T, Interrupt]:
        """Run an operation on the running event loop.

        If the task was cancelled while the server was changing something, ``Interrupt.end`` raises the cancellation.
        """


class Owner(Protocol):
    """An object with operations."""

    @property
    def runner(self) -> Runner: ...


class BoundOperation(Generic[P, T]):
    """An operation of one object."""

    __slots__ = ("_function", "owner", "reads")

    def __init__(self, function: Callable[..., Steps[T]], owner: Owner, reads: bool) -> None:
        self._function = function
        self.owner = owner
        self.reads = reads

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        return self.owner.runner.run(self._function(self.owner, *args, **kwargs), reads=self.reads)

    async def run_async(self, *args: P.args, **kwargs: P.kwargs) -> tuple[T, Interrupt]:
        """Run the operation on the running event loop."""
        return await self.owner.runner.run_async(self._function(self.owner, *args, **kwargs), reads=self.reads)


class Operation(Generic[P, T]):
    """An operation of a class."""

    def __init__(self, function: Callable[Concatenate[Any, P], Steps[T]], reads: bool) -> None:
        self._function = function
        self._reads = reads
        self.__doc__ = function.__doc__

    @overload
    def __get__(self, owner: None, kind: type[Any]) -> Operation[P, T]: ...
    @overload
    def __get__(self, owner: Any, kind: type[Any] | None = None) -> BoundOperation[P, T]: ...
    def __get__(self, owner: Any, kind: type[Any] | None = None) -> Operation[P, T] | BoundOperation[P, T]:
        return self if owner is None else BoundOperation(self._function, owner, self._reads)


def operation(function: Callable[Concatenate[Any, P], Steps[T]]) -> Operation[P, T]:
    """Declare an operation that may write."""
    return Operation(function, reads=False)


def reading(function: Callable[Concatenate[Any, P], Steps[T]]) -> Operation[P, T]:
    """Declare an operation that only reads."""
    return Operation(function, reads=True)


class AsyncCalls:
    """What engines with operations do on an event loop."""

    async def call_async(self, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run an operation, or another function of an engine, without blocking the event loop."""
        if not isinstance(operation, BoundOperation):
            return await asyncio.to_thread(operation, *args, **kwargs)
        result, interrupt = await operation.run_async(*args, **kwargs)
        interrupt.end()
        answer: T = result
        return answer

    async def claim_async(self, claim: Callable[..., T], release: Callable[[T], object], *args: Any) -> T:
        """Run a claim like ``call_async``. If the task is cancelled, ``release`` gets the claimed jobs."""
        assert isinstance(claim, BoundOperation)
        result, interrupt = await claim.run_async(*args)
        if interrupt and result:
            await _outlast_cancellation(asyncio.to_thread(release, result))
        interrupt.end()
        answer: T = result
        return answer


async def _outlast_cancellation(awaitable: Any) -> None:
    """Wait for something that must happen, even if the task is cancelled again."""
    task = asyncio.ensure_future(awaitable)
    while not task.done():
        try:
            await asyncio.wait((task,))
        except asyncio.CancelledError:
            continue
    # The jobs come back at their deadline if they could not be released.
    if not task.cancelled():
        task.exception()
