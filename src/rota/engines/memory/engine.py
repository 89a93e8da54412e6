"""The opened memory engine."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ParamSpec, TypeVar, cast

from rota.core.clock import monotonic
from rota.core.models import LimitRow
from rota.core.notifier import ChannelQueue
from rota.engines.memory import limits
from rota.engines.memory.batches import MemoryBatches
from rota.engines.memory.data import Data
from rota.engines.memory.monitoring import MemoryWatching
from rota.engines.memory.queue import MemoryQueue
from rota.engines.memory.schedules import MemorySchedules
from rota.engines.memory.transaction import MemoryTransaction
from rota.engines.protocol import DumpEngine, EngineTransaction
from rota.errors import EngineBusy, StoreClosed

P = ParamSpec("P")
T = TypeVar("T")

# So long an operation on an event loop waits for locks. Each try takes a moment, and the loop runs between them.
_ASYNC_PATIENCE = 5.0
_ASYNC_PAUSE = 0.01


class ClosedData:
    """Takes the place of the data of an engine that was closed."""

    def __init__(self, url: str) -> None:
        self._url = url

    def __getattr__(self, name: str) -> Any:
        raise StoreClosed(f"{self._url} is closed: open the store again")


class MemoryEngine:
    """``rota.engines.protocol.Engine`` in the memory of this process. It starts no thread."""

    def __init__(self, url: str, data: Data, close: Callable[[], None]) -> None:
        self.url = url
        self.place = data.place
        self.durable = False
        self.now = data.now
        self.notifier = data.notifier
        self.data = data
        self._close = close
        data.engines.add(self)

    def queue(self, name: str, options: dict[str, Any]) -> MemoryQueue:
        return MemoryQueue(self, name, options)

    @property
    def batches(self) -> MemoryBatches:
        return MemoryBatches(self)

    @property
    def schedules(self) -> MemorySchedules:
        return MemorySchedules(self)

    @property
    def monitoring(self) -> MemoryWatching:
        return MemoryWatching(self.data)

    @property
    def moving(self) -> DumpEngine:
        # It is imported here, because most programs never move a store.
        from rota.engines.memory.dump import MemoryMoving

        return MemoryMoving(self.data)

    def queues(self) -> list[str]:
        return self.data.find_queues()

    # -- Limits --------------------------------------------------------------------------------------------------------

    def define_limit(self, name: str, max_running: int | None, rate: str | None) -> None:
        self.data.run_for_store(limits.define, name, max_running, rate)

    def limits(self) -> list[LimitRow]:
        return self.data.run_for_store(limits.list_shared)

    # -- Channels ------------------------------------------------------------------------------------------------------

    def notify(self, channel: str, payload: str | None) -> None:
        for queue in list(self.data.channels):
            if queue.channel == channel:
                queue.put(payload)

    def subscribe(self, channel: str) -> ChannelQueue:
        return ChannelQueue(channel, self.data.channels)

    # -- Transactions --------------------------------------------------------------------------------------------------

    def begin(self) -> EngineTransaction:
        return MemoryTransaction(self)

    async def begin_async(self) -> EngineTransaction:
        return self.begin()

    def adopt(self, connection: Any, *, asynchronous: bool) -> EngineTransaction:
        raise TypeError(
            f"tx= must be a transaction of {self.url}, from store.transaction(), got {type(connection).__name__}. "
            "A test that uses another database names it: app.testing(url)"
        )

    # -- Event loops ---------------------------------------------------------------------------------------------------

    async def call_async(self, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run an operation at once, because it takes no longer than a switch to another thread."""
        # Sync programs do not pay for the import of asyncio.
        from asyncio import sleep

        end = monotonic() + _ASYNC_PATIENCE
        while True:
            try:
                return operation(*args, **kwargs)
            except EngineBusy:
                if monotonic() >= end:
                    raise
            await sleep(_ASYNC_PAUSE)

    async def claim_async(self, claim: Callable[..., T], release: Callable[[T], object], *args: Any) -> T:
        """Run a claim like ``call_async``. No task is cancelled in the middle of it, so nothing is ever released."""
        return await self.call_async(claim, *args)

    # -- The engine ----------------------------------------------------------------------------------------------------

    def diagnostics(self) -> dict[str, Any]:
        data = self.data
        return {
            "engine": "memory",
            "durability": "none: everything is lost when the process ends or the store is closed",
            "shared as": data.name,
            "queues": len(self.queues()),
        }

    def close(self) -> None:
        data = self.data
        if isinstance(data, Data):
            # An attribute that may be ``None`` would cost each operation a check.
            self.data = cast(Data, ClosedData(self.url))
            data.engines.discard(self)
            self._close()
