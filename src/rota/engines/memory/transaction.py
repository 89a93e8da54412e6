"""Transactions and savepoints, as a stack of write sets."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from rota.engines.memory.connection import MUTEX_TIMEOUT, Connection, call_async
from rota.engines.memory.queue import MemoryQueue
from rota.engines.memory.schedules import MemorySchedules
from rota.engines.memory.state import StoreState
from rota.engines.memory.writes import WriteSet
from rota.engines.protocol import QueueEngine


class MemoryTransaction:
    """The in-memory `EngineTransaction`. Its lookups see its own writes, but counts and peeks do not.

    Savepoints are strictly nested, so their names are not needed.
    """

    connection = None

    def __init__(self, connection: Connection) -> None:
        self._connection = replace(connection, transaction=connection.run(WriteSet))
        self.schedules = MemorySchedules(self._connection)
        self.call_async = call_async

    def queue(self, queue: QueueEngine) -> QueueEngine:
        assert isinstance(queue, MemoryQueue)
        return queue.bind(self._connection)

    def notify(self, channel: str, payload: str | None) -> None:
        self._connection.stage(lambda writes: writes.defer(self._connection.database.notify, channel, payload))

    def savepoint(self, name: str) -> None:
        self._connection.transaction = self._connection.run(WriteSet, self._connection.transaction)

    def release(self, name: str) -> None:
        self._connection.run(self._pop, WriteSet.commit)

    def rollback_to(self, name: str) -> None:
        self._connection.run(self._pop, WriteSet.rollback)

    def commit(self, on_success: Callable[[], None]) -> None:
        while self._connection.transaction:
            self._connection.run(self._pop, WriteSet.commit)
        on_success()

    def rollback(self) -> None:
        # This must work after the engine is closed, because other engines may be waiting for the locks.
        database = self._connection.database
        while self._connection.transaction:
            database.mutex.run(MUTEX_TIMEOUT, self._pop, database.state, WriteSet.rollback)

    def _pop(self, store: StoreState, finish: Callable[[WriteSet], None]) -> None:
        if writes := self._connection.transaction:
            self._connection.transaction = writes.parent
            finish(writes)
