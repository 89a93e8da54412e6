"""Runs independent operations side by side, so that they share their round trips.

`gather` is used at two levels: for an engine's operations, which yield statements, and for a worker's, which yield
calls of the engine.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Sequence
from itertools import islice
from typing import Any

from rota.engines.base.statements import Request, Statement, Steps, run_steps
from rota.engines.protocol import Calls

PIPELINE = Statement("PIPELINE")
"""Takes a list of independent requests, and returns the reply or error of each. Uses one round trip per server."""


def gather[T](operations: Sequence[Generator[Any, Any, T]]) -> Steps[list[T | Exception]]:
    """Combine the operations' requests into pipelines, and return the result or error of each.

    A worker with a hundred queues would need a hundred round trips to claim from each, or a thread and a connection for
    each. But one pipeline cannot simply be built in advance, because an operation may choose its next statement by the
    last reply. So each operation is a generator, and they advance in lockstep: a round sends one request from each, and
    hands each its own reply. An error is thrown into its operation alone, so the others go on. An operation may itself
    be a `gather`, whose pipeline is flattened into this one. The executors must reply to `PIPELINE` in order.
    """
    results: list[Any] = [None] * len(operations)
    replies: dict[int, Any] = dict.fromkeys(range(len(operations)))
    while True:
        requests = {}
        for index, reply in replies.items():
            operation = operations[index]
            try:
                requests[index] = operation.throw(reply) if isinstance(reply, Exception) else operation.send(reply)
            except StopIteration as stop:
                results[index] = stop.value
            except Exception as error:
                results[index] = error
        if not requests:
            return results
        pipeline: list[Request] = []
        for statement, values in requests.values():
            pipeline += values if statement is PIPELINE else [(statement, values)]
        received = iter((yield PIPELINE, pipeline))
        replies = {
            index: list(islice(received, len(values))) if statement is PIPELINE else next(received)
            for index, (statement, values) in requests.items()
        }


def run_calls[T](operation: Calls[T]) -> T:
    """Run one operation by itself."""
    (result,) = raise_first(run_steps(gather([operation]), lambda _, calls: call_each(calls)))
    return result


def run_in_turn[T](operations: Iterable[Calls[T]]) -> list[T | Exception]:
    """Implement `Engine.pipeline` for an engine that has no round trips to save."""
    return [attempt(run_calls, operation) for operation in operations]


def call_each[T](calls: Iterable[tuple[Callable[..., T], Sequence[Any]]]) -> list[T | Exception]:
    """Call functions one after another, and return their results or errors."""
    return [attempt(function, *arguments) for function, arguments in calls]


def attempt[**P, T](function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T | Exception:
    """Return a function's result or error."""
    try:
        return function(*args, **kwargs)
    except Exception as error:
        return error


def raise_first[T](results: Iterable[T | Exception]) -> list[T]:
    """Raise the first error among the results, or else return them."""
    values = []
    for result in results:
        if isinstance(result, Exception):
            raise result
        values.append(result)
    return values
