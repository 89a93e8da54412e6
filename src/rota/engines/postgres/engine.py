"""The PostgreSQL engine: one schema of one database."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, cast

from rota.core import forks, rules
from rota.core.clock import wall_clock
from rota.core.models import LimitRow
from rota.engines.base import driving
from rota.engines.base.operations import operation, reading
from rota.engines.base.pool import Pool
from rota.engines.base.server import ServerEngine
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres import diagnostics, external, limits, migrations
from rota.engines.postgres import transaction as transactions
from rota.engines.postgres.address import Address
from rota.engines.postgres.batches import PostgresBatches
from rota.engines.postgres.connection import Connector, check_product
from rota.engines.postgres.errors import Failures
from rota.engines.postgres.executor import Runner, Texts
from rota.engines.postgres.monitoring import PostgresWatching
from rota.engines.postgres.notifier import NOTIFY, PostgresWakeups
from rota.engines.postgres.queue import PostgresQueue
from rota.engines.postgres.schedules import PostgresSchedules
from rota.engines.postgres.sessions import Session
from rota.engines.protocol import (
    BatchEngine,
    DumpEngine,
    EngineTransaction,
    MonitoringEngine,
    QueueEngine,
    ScheduleEngine,
)
from rota.errors import EngineUnavailable

_QUEUES = Statement('SELECT name FROM {schema}.queue_names() AS n (name) ORDER BY name COLLATE "C"')


class PostgresEngine(ServerEngine):
    """An opened engine. Threads and event loops share it."""

    failures: Failures
    notifier: PostgresWakeups

    def __init__(
        self,
        address: Address,
        listen_address: Address,
        *,
        now: Callable[[], int] | None,
        migrate: bool,
        create: bool,
        notify: bool,
        pool_size: int,
        connect_timeout: float,
        busy_timeout: float,
    ) -> None:
        super().__init__(now)
        self.url, self.place, self.schema = address.shown, address.place, address.schema
        self.busy_timeout = busy_timeout
        self.location: tuple[Any, ...] = ()
        self.texts = Texts(self.schema)
        self.failures = Failures(address.shown, self.schema, address.secrets)
        self._connector = Connector(address, self.failures, connect_timeout)
        listen_failures = Failures(listen_address.shown, self.schema, listen_address.secrets + address.secrets)
        self._listen_connector = Connector(listen_address, listen_failures, connect_timeout)
        self._make_pool = partial(Pool, pool_size, busy_timeout, self.url)
        self.runner = Runner(self._connector, self.failures, self.texts)
        self.start()
        self._prepare(migrate, create)
        self.failures.has_opened = listen_failures.has_opened = True
        self.notifier = PostgresWakeups(self, self.schema, notify=notify)
        forks.watch(self)

    def start(self) -> None:
        """Make the pools of this process. Transactions have their own, so that operations never wait for them."""
        # Queues that were opened before a fork keep the runner.
        self.runner.pool = self._make_pool()
        self._transactions = self._make_pool()
        # ``tx.connection`` is a connection of psycopg for asyncio.
        self._async_transactions = self._make_pool()
        self.pools = self.runner.pool, self._transactions, self._async_transactions

    def _prepare(self, migrate: bool, create: bool) -> None:
        """Check the server, and create or migrate the schema."""
        connection = self._connector.connect()
        try:
            asked_at = wall_clock()
            version, server_now, array_nulls = connection.execute(
                "SELECT version(), (extract(epoch FROM clock_timestamp()) * 1000000)::bigint,"
                " current_setting('array_nulls', true)"
            ).fetchone() or ("", 0, "")
            self.set_clock(asked_at, server_now)
            check_product(version, self.url)
            if array_nulls == "off":
                raise EngineUnavailable(
                    f"{self.url}: array_nulls is off, so the server would read missing values as the text NULL: run "
                    "ALTER DATABASE … SET array_nulls = on, and the same for the role if it has a value of its own",
                    lasting=True,
                )
            if migrate or create:
                migrations.migrate(connection, self.schema, self.failures, only_create=not migrate)
            found = migrations.read_version(connection, self.schema, self.failures)
            migrations.check_version(found, self.schema, self.url)
        except BaseException:
            connection.close()
            raise
        self.runner.pool.begin_with(Session(connection))

    def connect_listener(self) -> Session:
        """Return a new connection for notifications."""
        return Session(self._listen_connector.connect())

    # -- Operations --------------------------------------------------------------------------------------------------

    def queue(self, name: str, options: dict[str, Any]) -> QueueEngine:
        """Return the operations of a queue."""
        return cast(QueueEngine, PostgresQueue(self, name, options))

    @property
    def batches(self) -> BatchEngine:
        """The batches of the store."""
        return cast(BatchEngine, PostgresBatches(self))

    @property
    def schedules(self) -> ScheduleEngine:
        """The schedules of the store."""
        return cast(ScheduleEngine, PostgresSchedules(self))

    @property
    def monitoring(self) -> MonitoringEngine:
        """What operators see of the store."""
        return cast(MonitoringEngine, PostgresWatching(self))

    @property
    def moving(self) -> DumpEngine:
        """The contents of the store, for another one."""
        # It is imported here, because most programs never move a store.
        from rota.engines.postgres.dump import PostgresMoving

        return cast(DumpEngine, PostgresMoving(self))

    @reading
    def queues(self) -> Steps[list[str]]:
        """Return the names of the queues that have jobs, options or a suspension, in order."""
        return [name for (name,) in (yield _QUEUES, ())]

    @operation
    def define_limit(self, name: str, max_running: int | None, rate: str | None) -> Steps[None]:
        """Define a limit that queues share, or change it."""
        yield from limits.define(self.injected_now(), rules.shared_limit(name), max_running, rate)

    @reading
    def limits(self) -> Steps[list[LimitRow]]:
        """Return the limits that queues can share, by name."""
        return (yield from limits.list_shared(self.injected_now()))

    @operation
    def notify(self, channel: str, payload: str | None) -> Steps[None]:
        """Notify the listeners of a channel."""
        yield NOTIFY, self.notifier.notification(channel, payload, 0)

    # -- Transactions ------------------------------------------------------------------------------------------------

    def begin(self) -> EngineTransaction:
        """Begin a transaction."""
        transaction, interrupt = driving.run(transactions.begin(self, self._transactions))
        if interrupt:
            transaction.abandon()
        interrupt.end()
        return transaction

    async def begin_async(self) -> EngineTransaction:
        """Begin a transaction without blocking the event loop."""
        transaction, interrupt = await driving.run_async(transactions.begin(self, self._async_transactions))
        if interrupt:
            transaction.abandon()
        interrupt.end()
        return transaction

    def adopt(self, connection: Any, *, asynchronous: bool) -> EngineTransaction:
        """Return operations on the caller's own connection (X4)."""
        return external.adopt(self, connection, asynchronous=asynchronous)

    @reading
    def locate(self) -> Steps[tuple[Any, ...]]:
        """Return which database of which running server the connections of this engine lead to."""
        (location,) = yield external.LOCATION, ()
        self.location = tuple(location)
        return self.location

    @reading
    def diagnostics(self) -> Steps[dict[str, Any]]:
        """Return what ``rota doctor`` shows of this engine."""
        found = yield from diagnostics.gather()
        return found | {
            "place": self.place,
            "schema": self.schema,
            "clock_ahead_seconds": self.clock_ahead_seconds,
            "pooler": self.runner.is_behind_pooler,
            "notifications": self.notifier.state,
        }
