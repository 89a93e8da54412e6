"""Faults between the worker and its engine."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from typing import Any

import rota

Fault = Callable[[tuple[Any, ...]], BaseException | None]


class Faults:
    """Makes operations of a store's queues fail, and counts them.

    ``fails[operation]`` gets the arguments and returns the error to raise, or ``None``.
    """

    def __init__(self, store: rota.Store) -> None:
        self.fails: dict[str, Fault] = {}
        self.calls: Counter[str] = Counter()
        self._lock = threading.Lock()
        engine: Any = store.session.engine
        make_queue = engine.queue
        engine.queue = lambda *args: _FaultyQueue(make_queue(*args), self)

    def fail_times(self, operation: str, count: int, error: BaseException) -> None:
        """Let an operation fail so many times."""
        left = iter([error] * count)
        self.fails[operation] = lambda args: next(left, None)

    def call(self, operation: str, args: tuple[Any, ...]) -> None:
        with self._lock:
            self.calls[operation] += 1
            fault = self.fails.get(operation)
        # Without the lock, so that a fault may wait for other calls.
        error = None if fault is None else fault(args)
        if error is not None:
            raise error


class _FaultyQueue:
    def __init__(self, queue: Any, faults: Faults) -> None:
        self._queue = queue
        self._faults = faults

    def __getattr__(self, name: str) -> Any:
        operation = getattr(self._queue, name)
        if not callable(operation):
            return operation

        def call(*args: Any, **kwargs: Any) -> Any:
            self._faults.call(name, args)
            return operation(*args, **kwargs)

        return call
