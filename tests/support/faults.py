"""Fault injection between a worker and its engine."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from typing import Any

import rota
from rota.model.checkpoints import STARTED

Fault = Callable[[tuple[Any, ...]], BaseException | None]


class Faults:
    """Counts polls and the operations of queues opened from now on, and makes them fail.

    `fails[operation]` receives the positional arguments, and returns the error to raise or `None`.
    """

    def __init__(self, store: rota.Store) -> None:
        self.fails: dict[str, Fault] = {}
        self.calls: Counter[str] = Counter()
        self._lock = threading.Lock()
        engine: Any = store.session.engine
        open_queue = engine.queue
        engine.queue = lambda *args: _FaultyQueue(open_queue(*args), self)
        engine.poll = self.wrap("poll", engine.poll)

    def fail_times(self, operation: str, count: int, error: BaseException) -> None:
        """Make the next `count` calls of an operation fail."""
        errors = iter([error] * count)
        self.fails[operation] = lambda args: next(errors, None)

    def fail_saves(self, count: int, error: BaseException) -> None:
        """Make the next `count` checkpoints fail, except those that only mark a workflow's start."""
        errors = iter([error] * count)
        self.fails["save_checkpoints"] = lambda args: None if args[0][0].name == STARTED else next(errors, None)

    def wrap(self, name: str, operation: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            with self._lock:
                self.calls[name] += 1
            if (fault := self.fails.get(name)) and (error := fault(args)) is not None:
                raise error
            return operation(*args, **kwargs)

        return call


class _FaultyQueue:
    def __init__(self, queue: Any, faults: Faults) -> None:
        self._queue = queue
        self._faults = faults

    @property
    def __class__(self) -> type:
        """Pass the type check of a transaction, whose own operations are neither counted nor failed."""
        return type(self._queue)

    def for_worker(self) -> _FaultyQueue:
        view = self._queue.for_worker()
        return self if view is self._queue else _FaultyQueue(view, self._faults)

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._queue, name)
        return self._faults.wrap(name, attribute) if callable(attribute) else attribute
