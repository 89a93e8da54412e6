"""The base class of the adapters."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from rota.engines.base.statements import Statement, Steps, run_steps


class ConnectionAdapter:
    """Wraps an application's connection. Subclasses implement `execute`, `execute_async` or both."""

    autocommit_hint = "begin a transaction first"
    """The remedy shown when the connection is in autocommit mode."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    @property
    def driver(self) -> Any:
        """The underlying driver connection, such as a `psycopg.Connection`."""
        return self.connection

    @property
    def is_invalidated(self) -> bool:
        """Whether the library has discarded the driver connection, as SQLAlchemy does after a cancellation."""
        return False

    @property
    def uses_numbered_parameters(self) -> bool:
        """Whether placeholders are written `$1` rather than `%s`."""
        return False

    def check(self) -> None:
        """Raise if the library would refuse to execute a statement now."""

    def translate_errors(self) -> AbstractContextManager[None]:
        """Translate the library's own exceptions. Database errors are left to the engine."""
        return nullcontext()

    def execute(self, statement: Statement, values: Any) -> Any:
        """Execute a statement, and return its rows as tuples or the number of affected rows."""
        raise NotImplementedError

    async def execute_async(self, statement: Statement, values: Any) -> Any:
        """Like `execute`, for an async connection."""
        raise NotImplementedError

    def run[T](self, steps: Steps[T]) -> T:
        """Run an operation."""
        with self.translate_errors():
            return run_steps(steps, self.execute)

    async def run_async[T](self, steps: Steps[T]) -> T:
        """Run an operation on an async connection."""
        reply = None
        while True:
            try:
                statement, values = steps.send(reply)
            except StopIteration as stop:
                result: T = stop.value
                return result
            reply = await self.execute_async(statement, values)

    def mark_written(self) -> None:
        """Report a write to a library that commits only the transactions in which it has seen one."""

    def on_commit(self, action: Callable[[], None]) -> None:
        """Call `action` after the commit. Plain drivers have no such hook, so waiting calls rely on polling."""
