"""The Valkey engine: one database of one server."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from rota.core.models import LimitRow
from rota.engines.base.operations import operation, read_operation
from rota.engines.base.server import ServerEngine
from rota.engines.base.statements import Statement, Steps
from rota.engines.protocol import (
    BatchEngine,
    DumpEngine,
    EngineTransaction,
    MonitoringEngine,
    QueueEngine,
    ScheduleEngine,
)
from rota.engines.valkey import diagnostics, limits
from rota.engines.valkey.admin import list_queues
from rota.engines.valkey.batches import ValkeyBatches
from rota.engines.valkey.config import Config
from rota.engines.valkey.dump import ValkeyMoving
from rota.engines.valkey.errors import ValkeyErrors
from rota.engines.valkey.executor import ValkeyExecutor
from rota.engines.valkey.functions import Functions
from rota.engines.valkey.monitoring import ValkeyWatching
from rota.engines.valkey.notifier import ValkeyNotifier
from rota.engines.valkey.queue import ValkeyQueue
from rota.engines.valkey.schedules import ValkeySchedules
from rota.engines.valkey.transaction import Pins, ValkeyTransaction

_PUBLISH = Statement("PUBLISH")


class ValkeyEngine(ServerEngine):
    """A store under one key prefix on a Valkey or Redis server or cluster."""

    executor: ValkeyExecutor
    notifier: ValkeyNotifier

    def __init__(self, config: Config, now: Callable[[], int] | None) -> None:
        """Connect and check the server."""
        super().__init__(now)
        self.url = config.url
        self.place = config.store_id
        self.prefix = config.prefix
        self.database = config.endpoint.database
        self.is_cluster = config.is_cluster
        self.known_partitions: dict[str, list[str]] = {}
        errors = ValkeyErrors(config.url, config.secrets)
        functions = Functions(as_scripts=not config.functions, is_cluster=config.is_cluster)
        self.executor = ValkeyExecutor(config, errors, functions)
        self.notifier = ValkeyNotifier(config, errors, self.executor)
        self.pins = Pins(self.executor)
        try:
            self._server_time()  # Connect first, so that the handshake does not skew the clock offset.
            self.clock.synchronize(self._server_time)
        except BaseException:
            self.close()
            raise

    @read_operation
    def _server_time(self) -> Steps[int]:
        return (yield from diagnostics.read_clock(None))

    # -- Operations --------------------------------------------------------------------------------------------------

    def queue(self, name: str, options: dict[str, Any]) -> QueueEngine:
        """Return the operations of a queue."""
        return cast(QueueEngine, ValkeyQueue(self, name, options))

    @property
    def batches(self) -> BatchEngine:
        """The batches of the store."""
        return cast(BatchEngine, ValkeyBatches(self))

    @property
    def schedules(self) -> ScheduleEngine:
        """The schedules of the store."""
        return cast(ScheduleEngine, ValkeySchedules(self))

    @property
    def monitoring(self) -> MonitoringEngine:
        """What operators see of the store."""
        return cast(MonitoringEngine, ValkeyWatching(self))

    @property
    def moving(self) -> DumpEngine:
        """The contents of the store, for another one."""
        return cast(DumpEngine, ValkeyMoving(self))

    @read_operation
    def queues(self) -> Steps[list[str]]:
        """Return the names of the queues that have jobs, options or a suspension, in order."""
        return (yield from list_queues(self.injected_now()))

    @operation
    def define_limit(self, name: str, max_running: int | None, rate: str | None) -> Steps[None]:
        """Define a limit that queues share, or change it."""
        yield from limits.define(self.injected_now(), name, max_running, rate)

    @read_operation
    def limits(self) -> Steps[list[LimitRow]]:
        """Return the limits that queues can share, by name."""
        return (yield from limits.list_shared(self.injected_now()))

    @operation
    def notify(self, channel: str, payload: str | None) -> Steps[None]:
        """Notify the listeners of a channel."""
        yield _PUBLISH, self.notifier.notification(channel, payload)

    # -- Transactions ------------------------------------------------------------------------------------------------

    def begin(self) -> EngineTransaction:
        """Begin a transaction. The server does not know it before it changes something."""
        self.executor.check_open()
        return cast(EngineTransaction, ValkeyTransaction(self))

    async def begin_async(self) -> EngineTransaction:
        """Begin a transaction on an event loop."""
        return self.begin()

    def adopt(self, connection: Any, *, asynchronous: bool) -> EngineTransaction:
        """Refuse a connection: no other database can commit together with this server (X4)."""
        raise TypeError(
            f"{self.url} cannot join your database's transaction, got {type(connection).__name__}: write to an outbox "
            "there, or pass a transaction from store.transaction()"
        )

    # -- End ---------------------------------------------------------------------------------------------------------

    @read_operation
    def diagnostics(self) -> Steps[dict[str, Any]]:
        """Return what ``rota doctor`` shows of this engine."""
        found = yield from diagnostics.gather()
        return found | {
            "place": self.place,
            "clock_ahead_seconds": self.clock.offset_seconds,
            "notifications": self.notifier.state,
        }

    def close(self) -> None:
        """Wait for running operations, then close all connections."""
        self.pins.end()
        super().close()
