"""The PostgreSQL engine: one schema of one database."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, cast

import psycopg

from rota.core import rules
from rota.core.models import LimitRow
from rota.engines.base.operations import operation, read_operation
from rota.engines.base.server import ServerEngine
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres import diagnostics, limits, migrations
from rota.engines.postgres.batches import PostgresBatches
from rota.engines.postgres.config import Config
from rota.engines.postgres.connection import SERVER_TIME, SLOW_STATEMENT_TIMEOUT
from rota.engines.postgres.errors import PostgresErrors
from rota.engines.postgres.executor import PostgresExecutor
from rota.engines.postgres.external import ExternalTransaction, StoreIdentity
from rota.engines.postgres.monitoring import PostgresWatching
from rota.engines.postgres.notifier import NOTIFY, PostgresNotifier
from rota.engines.postgres.queue import PostgresQueue
from rota.engines.postgres.schedules import PostgresSchedules
from rota.engines.postgres.transaction import TransactionContext, TransactionManager
from rota.engines.protocol import (
    BatchEngine,
    DumpEngine,
    EngineTransaction,
    MonitoringEngine,
    QueueEngine,
    ScheduleEngine,
)

_QUEUES = Statement('SELECT name FROM {schema}.queue_names() AS n (name) ORDER BY name COLLATE "C"')


class PostgresEngine(ServerEngine):
    """A store in one schema of a PostgreSQL database."""

    executor: PostgresExecutor
    notifier: PostgresNotifier

    def __init__(self, config: Config, now: Callable[[], int] | None) -> None:
        """Connect, check the server, and create or migrate the schema if the settings allow it."""
        super().__init__(now)
        self.url = config.url
        self.place = config.store_id
        self.schema = config.schema
        self._errors = PostgresErrors(config.url, config.schema, config.secrets)
        self.executor = PostgresExecutor(config, self._errors)
        self.notifier = PostgresNotifier(config, self._errors, self.executor, self.clock)
        self._context = TransactionContext(config, self._errors, self.executor, self.notifier, self.injected_now)
        self._transactions = TransactionManager(self._context)
        self._identity = StoreIdentity(self.executor)
        try:
            self._open(config)
        except BaseException:
            self.close()
            raise

    def _open(self, config: Config) -> None:
        checkout = self.executor.pool.acquire(time.monotonic())
        connection, timeout = checkout.connection, config.pool.socket_timeout
        try:
            diagnostics.check_server(connection, config)
            self.clock.synchronize(lambda: connection.run(SERVER_TIME, timeout=timeout)[0][0])
            if config.migrate or config.create:
                with connection.time_limit(SLOW_STATEMENT_TIMEOUT):
                    migrations.migrate(connection, self.schema, self._errors, only_create=not config.migrate)
            with connection.time_limit(timeout):
                version = migrations.read_version(connection, self.schema, self._errors)
            migrations.check_version(version, self.schema, self.url)
        except psycopg.Error as error:
            raise self._errors.refused(error) from self._errors.cause(error)
        finally:
            checkout.release()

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

    @read_operation
    def queues(self) -> Steps[list[str]]:
        """Return the names of the queues that have jobs, options or a suspension, in order."""
        return [name for (name,) in (yield _QUEUES, ())]

    @operation
    def define_limit(self, name: str, max_running: int | None, rate: str | None) -> Steps[None]:
        """Define a limit that queues share, or change it."""
        yield from limits.define(self.injected_now(), rules.shared_limit(name), max_running, rate)

    @read_operation
    def limits(self) -> Steps[list[LimitRow]]:
        """Return the limits that queues can share, by name."""
        return (yield from limits.list_shared(self.injected_now()))

    @operation
    def notify(self, channel: str, payload: str | None) -> Steps[None]:
        """Notify the listeners of a channel."""
        yield NOTIFY, self.notifier.notification(channel, payload)

    # -- Transactions ------------------------------------------------------------------------------------------------

    def begin(self) -> EngineTransaction:
        """Begin a transaction."""
        return self._transactions.begin()

    async def begin_async(self) -> EngineTransaction:
        """Begin a transaction without blocking the event loop."""
        return await self._transactions.begin_async()

    def adopt(self, connection: Any, *, asynchronous: bool) -> EngineTransaction:
        """Join the transaction on the application's own connection."""
        return ExternalTransaction(self._context, self._identity, connection, asynchronous=asynchronous)

    @read_operation
    def diagnostics(self) -> Steps[dict[str, Any]]:
        """Return the data for `rota doctor`."""
        return (yield from diagnostics.gather()) | {
            "place": self.place,
            "schema": self.schema,
            "clock_ahead_seconds": self.clock.offset_seconds,
            "pooler": self.executor.pool.is_behind_pooler,
            "notifications": self.notifier.state,
        }

    def close(self) -> None:
        """Wait for running operations, then close all connections."""
        super().close()
        self._transactions.close()
