"""The base class of the PostgreSQL and Valkey engines."""

from __future__ import annotations

import logging
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from rota.engines.base.executor import PoolExecutor
from rota.engines.base.notifier import ServerNotifier
from rota.engines.base.operations import BoundOperation
from rota.engines.base.pipeline import attempt, call_each, gather
from rota.engines.base.statements import run_steps
from rota.engines.protocol import Calls, Engine, Subscription
from rota.utils import forks
from rota.utils.clock import wall_clock
from rota.utils.units import MICROSECONDS

logger = logging.getLogger("rota")

# Integrations such as Django's and Celery's each open the store for themselves, so a few copies are normal.
MAX_STORE_COPIES = 5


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
        received_at = wall_clock()
        # A slow reply gives an imprecise measurement, so keep the current offset unless the reply contradicts it.
        if not sent_at <= server_time - self._offset <= received_at:
            self._offset = server_time - (sent_at + received_at) // 2


class OpenStores:
    """Warns once if a process keeps opening the same store. One store for each tenant's schema or prefix is fine."""

    def __init__(self) -> None:
        # Track executors rather than engines: they own the connections, and can outlive an engine that was dropped.
        self.ids: dict[weakref.ref[PoolExecutor], str] = {}
        self._has_warned = False

    def add(self, engine: ServerEngine) -> None:
        self.ids[weakref.ref(engine.executor, lambda dead: self.ids.pop(dead, None))] = engine.store_id
        copies = list(self.ids.copy().values()).count(engine.store_id)
        if copies > MAX_STORE_COPIES and not self._has_warned:
            self._has_warned = True
            advice = "create one App per process, at the top level of a module, or close each one after use"
            logger.warning("%d open stores hold connections to %s: %s", copies, engine.url, advice)


open_stores = forks.ProcessLocal(OpenStores)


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

    async def call_async[**P, T](self, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return await self.executor.call_async(partial(operation, *args, **kwargs))

    async def claim_async[T](self, claim: Callable[..., T], release: Callable[[T], object], *args: Any) -> T:
        return await self.executor.call_async(partial(claim, *args), undo=release)

    def pipeline[T](self, operations: Sequence[Calls[T]]) -> list[T | Exception]:
        return run_steps(gather(operations), lambda _, calls: self._call_together(calls))

    def _call_together(self, calls: Sequence[tuple[Any, Sequence[Any]]]) -> list[Any]:
        if len(calls) == 1 or not all(isinstance(method, BoundOperation) for method, _ in calls):
            return call_each(calls)
        steps = gather([method.steps(*arguments) for method, arguments in calls])
        results = attempt(self.executor.run, steps, read_only=all(method.read_only for method, _ in calls))
        return [results] * len(calls) if isinstance(results, Exception) else results

    def subscribe(self, channel: str) -> Subscription:
        return self.notifier.subscribe(channel)

    def close(self) -> None:
        """Wait for running operations, then close all connections."""
        open_stores.get().ids.pop(weakref.ref(self.executor), None)
        self.notifier.close()
        self.executor.close()
