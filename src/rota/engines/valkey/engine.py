"""The Valkey engine: one database of one server."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, cast

import hiredis

from rota.core import forks
from rota.core.clock import wall_clock
from rota.core.models import LimitRow
from rota.engines.base.operations import operation, reading
from rota.engines.base.pool import Pool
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
from rota.engines.valkey import diagnostics, durability, limits
from rota.engines.valkey.address import Address
from rota.engines.valkey.admin import list_queues
from rota.engines.valkey.batches import ValkeyBatches
from rota.engines.valkey.dump import ValkeyMoving
from rota.engines.valkey.errors import Failures
from rota.engines.valkey.executor import Runner
from rota.engines.valkey.functions import Functions
from rota.engines.valkey.monitoring import ValkeyWatching
from rota.engines.valkey.notifier import ValkeyWakeups
from rota.engines.valkey.primaries import connect
from rota.engines.valkey.queue import ValkeyQueue
from rota.engines.valkey.schedules import ValkeySchedules
from rota.engines.valkey.sessions import Session
from rota.engines.valkey.transaction import Pins, ValkeyTransaction

_PUBLISH = Statement("PUBLISH")


class ValkeyEngine(ServerEngine):
    """An opened engine. Threads and event loops share it."""

    failures: Failures
    notifier: ValkeyWakeups

    def __init__(
        self,
        address: Address,
        *,
        now: Callable[[], int] | None,
        functions: bool,
        pool_size: int,
        connect_timeout: float,
        busy_timeout: float,
        replicas: int,
        wanted_durability: str | None,
    ) -> None:
        super().__init__(now)
        self.url, self.place, self.database = address.shown, address.place, address.database
        self.is_cluster = bool(address.cluster)
        self.known_partitions: dict[str, list[str]] = {}
        self.failures = Failures(address)
        self._connect_session = partial(connect, address, connect_timeout)
        self._make_pool = partial(Pool, patience=busy_timeout, shown=self.url)
        self._pool_size = pool_size
        self._make_runner = partial(
            Runner,
            address,
            self.failures,
            Functions(as_scripts=not functions, is_cluster=self.is_cluster),
            connect_timeout,
            replicas,
            wanted_durability,
        )
        self.runner = self._make_runner()
        self.start()
        self.notifier = ValkeyWakeups(self)
        try:
            self._check(wanted_durability)
            self.failures.has_opened = True
        except BaseException:
            self.close()
            raise
        forks.watch(self)

    def start(self) -> None:
        """Make the pools of this process."""
        # Queues that were opened before a fork keep the runner.
        self.runner.pool = self._make_pool(self._pool_size)
        ending = self._make_runner()
        # An interrupted commit may keep one of them while it is rolled back.
        ending.pool = self._make_pool(self._pool_size + 1)
        self.pins = Pins(ending)
        self.pools = self.runner.pool, ending.pool

    @reading
    def _check(self, wanted_durability: str | None) -> Steps[None]:
        """Refuse a server that cannot keep the contract, and read its clock."""
        if not self.is_cluster:
            # The servers of a cluster are checked when they are first used.
            yield from durability.check(self.url, wanted_durability, is_cluster=False)
        asked_at = wall_clock()
        self.set_clock(asked_at, (yield from diagnostics.read_clock(None)))

    def connect_listener(self) -> Session:
        """Return a new connection for messages."""
        try:
            return self._connect_session()
        except (OSError, hiredis.ReplyError) as error:
            raise self.failures.unavailable(error) from error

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

    @reading
    def queues(self) -> Steps[list[str]]:
        """Return the names of the queues that have jobs, options or a suspension, in order."""
        return (yield from list_queues(self.injected_now()))

    @operation
    def define_limit(self, name: str, max_running: int | None, rate: str | None) -> Steps[None]:
        """Define a limit that queues share, or change it."""
        yield from limits.define(self.injected_now(), name, max_running, rate)

    @reading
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
        self.runner.pool.check_open()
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

    @reading
    def diagnostics(self) -> Steps[dict[str, Any]]:
        """Return what ``rota doctor`` shows of this engine."""
        found = yield from diagnostics.gather()
        return found | {
            "place": self.place,
            "clock_ahead_seconds": self.clock_ahead_seconds,
            "notifications": self.notifier.state,
        }

    def close(self) -> None:
        """Wait for running operations, then close all connections."""
        self.pins.end()
        super().close()
