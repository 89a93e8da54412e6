"""What the engines need of a caller's connection."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from rota.engines.base.statements import Statement, Steps, run_steps

T = TypeVar("T")


class CallerConnection:
    """A connection that the caller has passed as ``tx=``. Each library has a subclass."""

    advice = "begin a transaction first"
    """What to do if the connection would commit each statement by itself."""

    def __init__(self, given: Any) -> None:
        self.given = given

    @property
    def driver(self) -> Any:
        """The connection of the driver, such as ``psycopg.Connection``."""
        return self.given

    @property
    def numbers_parameters(self) -> bool:
        """Whether parameters are written as ``$1`` and not as ``%s``."""
        return False

    def check(self) -> None:
        """Raise the error that the library itself would raise for a statement of the caller."""

    def execute(self, statement: Statement, values: Sequence[Any]) -> Any:
        """Run a statement, and return a list of tuples or the number of changed rows."""
        raise NotImplementedError

    async def execute_async(self, statement: Statement, values: Sequence[Any]) -> Any:
        """Run a statement on a connection for asyncio."""
        raise NotImplementedError

    def run(self, steps: Steps[T]) -> T:
        """Run an operation."""
        return run_steps(steps, self.execute)

    async def run_async(self, steps: Steps[T]) -> T:
        """Run an operation on a connection for asyncio."""
        reply: Any = None
        while True:
            try:
                statement, values = steps.send(reply)
            except StopIteration as end:
                result: T = end.value
                return result
            reply = await self.execute_async(statement, values)

    def on_commit(self, action: Callable[[], None]) -> None:
        """Call ``action`` after the commit. Most drivers have no hook for it, so waiting calls find jobs by polling."""


class CallersTransaction:
    """What the store never calls on an ``EngineTransaction`` of the caller, because the caller ends it."""

    def commit(self, then: Callable[[], None]) -> None:
        raise AssertionError("only the caller commits")

    def rollback(self) -> None:
        raise AssertionError("only the caller rolls back")
