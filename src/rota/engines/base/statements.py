"""Operations of SQL engines, written once for every kind of connection.

An operation is a generator that yields statements and gets back their rows, or the number of rows that a statement
changed. So the same operation runs on a connection of the engine, in a transaction, on an event loop, and on the
caller's own connection, whatever its library is.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Any, NamedTuple, TypeVar

T = TypeVar("T")


class Statement(NamedTuple):
    """One SQL statement, and whether it returns rows."""

    text: str
    returns_rows: bool = True


Steps = Generator[tuple[Statement, Sequence[Any]], Any, T]


def rewrite(steps: Steps[T], write: Callable[[Statement, Sequence[Any]], tuple[Statement, Sequence[Any]]]) -> Steps[T]:
    """Return the same operation with other statements: those that ``write`` returns."""
    reply: Any = None
    while True:
        try:
            statement, values = steps.send(reply)
        except StopIteration as end:
            result: T = end.value
            return result
        reply = yield write(statement, values)


def run_steps(steps: Steps[T], execute: Callable[[Statement, Sequence[Any]], Any]) -> T:
    """Run an operation. ``execute`` returns a list of rows, or the number of changed rows."""
    reply: Any = None
    while True:
        try:
            statement, values = steps.send(reply)
        except StopIteration as end:
            result: T = end.value
            return result
        reply = execute(statement, values)
