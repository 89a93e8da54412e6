"""The base class of the PostgreSQL and Valkey engines."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, ParamSpec, TypeVar

from rota.engines.base.executor import PoolExecutor
from rota.engines.base.notifier import ServerNotifier
from rota.engines.base.operations import BoundOperation
from rota.engines.base.pipeline import attempt, call_each, gather
from rota.engines.base.statements import run_steps
from rota.engines.protocol import Calls, Engine, Subscription
from rota.utils.clock import wall_clock
from rota.utils.units import MICROSECONDS

P = ParamSpec("P")
T = TypeVar("T")


class ServerClock:
    """An estimate of the server's time, for sleeping and display. Lease decisions use the server's own clock."""

    def __init__(self) -> None:
        self._offset = 0

    @property
    def offset_seconds(self) -> float:
        """How far the server's clock is ahead of this host's."""
        return round(self._offset / MICROSECONDS, 1) or 0.0

    def now(self) -> int:
        """Return microseconds since the Unix epoch."""
        return wall_clock() + self._offset

    def synchronize(self, read_server_time: Callable[[], int]) -> None:
        """Measure the offset, assuming that the server reads its clock halfway through the round trip."""
        sent_at = wall_clock()
        server_time = read_server_time()
        self._offset = server_time - (sent_at + wall_clock()) // 2


class ServerEngine(Engine):
    """An engine that stores jobs on a server. Threads and event loops may share it."""

    durable = True
    executor: PoolExecutor
    notifier: ServerNotifier

    def __init__(self, now: Callable[[], int] | None) -> None:
        self.clock = ServerClock()
        self.now = now or self.clock.now
        self.injected_now: Callable[[], int | None] = now or (lambda: None)
        """Returns the time to send with a statement. None makes the server use its own clock."""

    async def call_async(self, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return await self.executor.call_async(partial(operation, *args, **kwargs))

    async def claim_async(self, claim: Callable[..., T], release: Callable[[T], object], *args: Any) -> T:
        return await self.executor.call_async(partial(claim, *args), undo=release)

    def pipeline(self, operations: Sequence[Calls[T]]) -> list[T | Exception]:
        return run_steps(gather(operations), lambda _, calls: self._call_together(calls))

    def _call_together(self, calls: Sequence[tuple[Any, Sequence[Any]]]) -> list[Any]:
        if len(calls) == 1 or not all(isinstance(method, BoundOperation) for method, _ in calls):
            return call_each(calls)
        steps = gather([method.steps(*arguments) for method, arguments in calls])
        results = attempt(self.executor.run, steps, read_only=False)
        return [results] * len(calls) if isinstance(results, Exception) else results

    def subscribe(self, channel: str) -> Subscription:
        return self.notifier.subscribe(channel)

    def close(self) -> None:
        """Wait for running operations, then close all connections."""
        self.notifier.close()
        self.executor.close()
