"""Runs operations on pooled connections.

The drivers are used in blocking mode, and async calls run in threads. A store therefore belongs to no event loop.
"""

from __future__ import annotations

import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from typing import Any

from rota.engines.base.errors import ErrorTranslator
from rota.engines.base.options import Options
from rota.engines.base.pipeline import attempt
from rota.engines.base.statements import Request, Statement, Steps, run_steps
from rota.engines.base.threads import AsyncThreadPool
from rota.errors import EngineUnavailable, RotaError
from rota.utils import forks
from rota.utils.jitter import random
from rota.utils.timeouts import needs_own_connection

MIN_BACKOFF = 0.001
MAX_BACKOFF = 0.1
CLOSE_TIMEOUT = 5.0

# A store is idle if it stays within both of these limits.
IDLE_OPERATIONS_PER_SECOND = 20
IDLE_CONCURRENCY = 5
IDLE_LOCK_TIMEOUT = 0.1


@dataclass(frozen=True)
class PoolConfig:
    """The connection options that both server engines accept. Timeouts are in seconds."""

    size: int
    busy_timeout: float
    connect_timeout: float
    socket_timeout: float

    @classmethod
    def from_options(cls, options: Options) -> PoolConfig:
        """Validate the options and apply the defaults."""
        return cls(
            size=options.integer("pool_size", 10, minimum=1),
            busy_timeout=options.seconds("busy_timeout", 30),
            connect_timeout=options.timeout("connect_timeout", 5),
            socket_timeout=options.timeout("socket_timeout", 30),
        )


class Activity:
    """Tracks running operations, and serializes them while the store is idle.

    The threads of an idle worker occasionally overlap. Without this, each overlap would keep another connection open.
    """

    def __init__(self) -> None:
        self.running: set[object] = set()
        self.is_idle = False
        self._start_times: deque[float] = deque(maxlen=IDLE_OPERATIONS_PER_SECOND)
        self._idle_lock = threading.Lock()

    def run[T](self, call: Callable[[], T]) -> T:
        now = time.monotonic()
        self._start_times.append(now)
        is_quiet = now - self._start_times[0] > 1 and len(self.running) < IDLE_CONCURRENCY
        self.is_idle = is_quiet and not needs_own_connection.get()
        try:
            self.running.add(call)
            return self._run_serialized(call) if self.is_idle else call()
        finally:
            self.running.discard(call)

    def _run_serialized[T](self, call: Callable[[], T]) -> T:
        lock = self._idle_lock
        if not lock.acquire(timeout=IDLE_LOCK_TIMEOUT):
            # A slow operation holds the lock. Replace it, or every later operation would wait out the timeout too.
            self._idle_lock = threading.Lock()
            return call()
        try:
            return call()
        finally:
            lock.release()


class PoolExecutor(ABC):
    """Runs operations outside transactions. Each statement is atomic."""

    def __init__(self, config: PoolConfig, errors: ErrorTranslator) -> None:
        self._busy_timeout = config.busy_timeout
        self._errors = errors
        self._activity = forks.ProcessLocal(Activity)
        self._is_closed = False
        self._operation_threads = AsyncThreadPool(config.size, "rota-operation")
        self.threads = AsyncThreadPool(config.size, "rota-transaction")
        """Separate threads for transactions, because every operation thread may be waiting for a commit."""

    @abstractmethod
    def execute(self, statement: Statement, values: Sequence[Any], *, read_only: bool) -> Any:
        """Run a statement, retrying it where that is safe, and return the reply."""

    @abstractmethod
    def reset(self) -> None:
        """Replace the connection pool. Running statements are not affected."""

    def run[T](self, steps: Steps[T], *, read_only: bool) -> T:
        """Run an operation in this thread."""
        self.check_open()
        forks.check()
        return self._activity.get().run(lambda: run_steps(steps, partial(self._execute_or_reset, read_only)))

    async def run_async[T](self, steps: Steps[T], *, read_only: bool) -> T:
        """Run an operation without blocking the event loop."""
        return await self.call_async(partial(self.run, steps, read_only=read_only))

    async def call_async[T](self, function: Callable[[], T], undo: Callable[[T], object] | None = None) -> T:
        """Call a function in a thread. If the task is cancelled, `undo` receives the result."""
        queued_at, context = time.monotonic(), copy_context()

        def call() -> T:
            # Waiting for a thread is waiting for a connection. The minimum allows for scheduling delays.
            if time.monotonic() - queued_at > max(self._busy_timeout, 1):
                raise self._errors.pool_exhausted(self._busy_timeout)
            return context.run(function)

        if undo is None:
            return await self._operation_threads.run(call)
        return await self._operation_threads.run_shielded(call, undo)

    def check_open(self) -> None:
        """Raise `StoreClosed` after `close`."""
        if self._is_closed:
            raise self._errors.closed()

    def close(self) -> None:
        """Refuse new operations, and give running ones time to finish."""
        self._is_closed = True
        deadline = time.monotonic() + CLOSE_TIMEOUT
        while self._activity.get().running and time.monotonic() < deadline:
            time.sleep(0.005)
        self._operation_threads.close()
        self.threads.close()

    def _execute_each(self, requests: Sequence[Request], *, read_only: bool) -> list[Any]:
        """Run requests for one server separately, and return their replies or errors. Stop at an outage."""
        replies: list[Any] = []
        for request in requests:
            is_down = replies and isinstance(replies[-1], EngineUnavailable)
            replies.append(replies[-1] if is_down else attempt(self.execute, *request, read_only=read_only))
        return replies

    def _execute_or_reset(self, read_only: bool, statement: Statement, values: Sequence[Any]) -> Any:
        try:
            return self.execute(statement, values, read_only=read_only)
        except RotaError:
            raise
        except BaseException:
            # An exception from a signal handler can make the driver's pool lose a connection permanently.
            self.reset()
            raise


def back_off(attempt: int) -> None:
    """Sleep before retrying a statement, using exponential backoff with jitter."""
    time.sleep(min(MIN_BACKOFF * 2**attempt, MAX_BACKOFF) * random.uniform(0.5, 1))
