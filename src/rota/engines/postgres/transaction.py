"""Transactions of the store (X1): the operations of queues on a connection that stays in one transaction."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

import psycopg
from psycopg.pq import TransactionStatus

from rota.engines.base import driving
from rota.engines.base.driving import Interrupt, Waits
from rota.engines.base.interrupts import wait_for
from rota.engines.base.operations import operation
from rota.engines.base.pool import Place, Pool
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.errors import READ_ONLY, changed_nothing, is_lost
from rota.engines.postgres.executor import BEGIN
from rota.engines.postgres.notifier import NOTIFY
from rota.engines.postgres.schedules import PostgresSchedules
from rota.engines.protocol import QueueEngine, ScheduleEngine
from rota.errors import TransactionAborted, TransactionError

if TYPE_CHECKING:
    from rota.engines.postgres.engine import PostgresEngine

P = ParamSpec("P")
T = TypeVar("T")

_COMMIT = Statement("COMMIT", returns_rows=False)
_ROLLBACK = Statement("ROLLBACK", returns_rows=False)
_ROLLBACK_TO = "ROLLBACK TO SAVEPOINT"


class TransactionOperations:
    """What the store's transactions and the caller's own connections have in common."""

    def __init__(self, engine: PostgresEngine) -> None:
        self.engine = engine
        self.injected_now = engine.injected_now
        self.notifier = engine.notifier
        self._notifications = 0

    @property
    def runner(self) -> Any:
        """What runs the operations of this object. An attribute would keep a forgotten transaction open."""
        return self

    def queue(self, queue: QueueEngine) -> QueueEngine:
        """Return the same queue with operations that belong to this transaction."""
        bound: Any = queue
        result: QueueEngine = bound.bind(self)
        return result

    @property
    def schedules(self) -> ScheduleEngine:
        """The schedules of the store, with operations that belong to this transaction."""
        schedules: Any = PostgresSchedules(self)
        result: ScheduleEngine = schedules
        return result

    def call_async(self, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Awaitable[T]:
        """Run an operation of this transaction without blocking the event loop."""
        return self.engine.call_async(operation, *args, **kwargs)

    @operation
    def notify(self, channel: str, payload: str | None) -> Steps[None]:
        """Notify the listeners of a channel when the transaction commits."""
        # The server drops notifications that equal an earlier one of the same transaction, so each has a number.
        self._notifications += 1
        yield NOTIFY, self.notifier.notification(channel, payload, self._notifications)

    @operation
    def savepoint(self, name: str) -> Steps[None]:
        """Begin a part of the transaction that can be undone alone."""
        yield Statement(f"SAVEPOINT {name}", returns_rows=False), ()

    @operation
    def release(self, name: str) -> Steps[None]:
        """End a savepoint and keep its changes."""
        yield Statement(f"RELEASE SAVEPOINT {name}", returns_rows=False), ()

    @operation
    def rollback_to(self, name: str) -> Steps[None]:
        """Undo what was done since the savepoint, and end it."""
        yield Statement(f"{_ROLLBACK_TO} {name}", returns_rows=False), ()
        yield Statement(f"RELEASE SAVEPOINT {name}", returns_rows=False), ()


class PostgresTransaction(TransactionOperations):
    """One transaction, on a connection that returns to its pool at the end."""

    def __init__(self, engine: PostgresEngine, pool: Pool, place: Place) -> None:
        super().__init__(engine)
        assert place.session is not None
        self._session = place.session
        self._pool = pool
        self._place: Place | None = place
        self._process = os.getpid()
        # Threads, or tasks, that share the transaction take turns.
        self._lock = threading.Lock()
        self._task_lock = asyncio.Lock()
        self.connection = self._session.connection

    # -- Running operations ------------------------------------------------------------------------------------------

    def run(self, steps: Steps[T], *, reads: bool) -> T:
        """Run an operation in this thread."""
        lock = self._lock
        if not lock.acquire(False):
            wait_for(lock, self.engine.busy_timeout)
        try:
            result, interrupt = driving.run(self._perform(steps))
        finally:
            lock.release()
        interrupt.end()
        return result

    async def run_async(self, steps: Steps[T], *, reads: bool) -> tuple[T, Interrupt]:
        """Run an operation on the running event loop."""
        async with self._task_lock:
            return await driving.run_async(self._perform(steps))

    def _perform(self, steps: Steps[T]) -> Waits[T]:
        reply: Any = None
        try:
            while True:
                statement, values = steps.send(reply)
                reply = yield from self._execute(statement, values)
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            steps.close()

    def _execute(self, statement: Statement, values: Sequence[Any]) -> Waits[Any]:
        session, failures = self._session, self.engine.failures
        session.finish_statement()
        if statement is not _ROLLBACK:
            self._check_open(statement)
        try:
            return (yield from session.execute(statement, self.engine.texts(statement), values))
        except psycopg.Error as error:
            lost = is_lost(error, session.is_closed())
            if lost and statement is _ROLLBACK:
                # The server has rolled back. The caller has an exception of its own.
                return 0
            if error.sqlstate == READ_ONLY:
                # After a failover, another server accepts writes, so the next transaction needs a new connection.
                session.close()
                raise failures.unavailable(error) from failures.cause(error)
            if statement is not _COMMIT:
                raise failures.in_transaction(error, lost=lost) from failures.cause(error)
            if lost and not changed_nothing(error, session.answered):
                raise failures.unknown(error) from failures.cause(error)
            raise failures.aborted(error) from failures.cause(error)

    def _check_open(self, statement: Statement) -> None:
        """Raise an error if a statement cannot run, because the transaction has ended or can only be rolled back."""
        status = self._session.pgconn.transaction_status
        if self._process == os.getpid() and (
            status == TransactionStatus.INTRANS
            or (status == TransactionStatus.INERROR and statement.text.startswith(_ROLLBACK_TO))
        ):
            return
        if status == TransactionStatus.IDLE:
            raise TransactionError(
                f"{self.engine.url}: a statement of yours on tx.connection has ended this transaction: use the end of "
                "its block, or tx.rollback()"
            )
        reason = "a statement in it failed, or its connection was cut"
        if self._process != os.getpid():
            reason = "it belongs to the parent of this forked process"
        raise TransactionAborted(f"{self.engine.url}: {reason}, so the transaction is rolled back: run it again")

    # -- End ---------------------------------------------------------------------------------------------------------

    @operation
    def commit(self, then: Callable[[], None]) -> Steps[None]:
        """Commit, then call ``then``."""
        try:
            yield _COMMIT, ()
            then()
        finally:
            self._end()

    @operation
    def rollback(self) -> Steps[None]:
        """Undo everything. Does nothing if the transaction has ended."""
        try:
            if self._place is not None and self._process == os.getpid() and not self._session.is_closed():
                yield _ROLLBACK, ()
        finally:
            self._end()

    def abandon(self) -> None:
        """End a transaction that an interrupt keeps from its caller."""
        if self._place is not None:
            self._session.close()
            self._end()

    def on_commit(self, action: Callable[[], None]) -> None:
        """Do nothing: the store knows when it commits."""

    def _end(self) -> None:
        place, self._place = self._place, None
        if place is not None and self._process == os.getpid():
            # The caller may have changed how the driver returns rows.
            self.connection.row_factory = psycopg.rows.tuple_row
            self._pool.give(place)


def begin(engine: PostgresEngine, pool: Pool) -> Waits[PostgresTransaction]:
    """Begin a transaction."""
    place = yield from pool.take()
    if place.session is None:
        place = yield from engine.runner.connect_or_wait(pool, place, reads=False)
    try:
        session = yield from engine.runner.connect(place, reads=False)
        try:
            yield from session.send(BEGIN)
        except psycopg.Error as error:
            if not is_lost(error, session.is_closed()):
                raise engine.failures.refused(error) from engine.failures.cause(error)
            place.disconnect()
            session = yield from engine.runner.connect(place, reads=False)
            yield from session.send(BEGIN)
        return PostgresTransaction(engine, pool, place)
    except BaseException as error:
        pool.give(place)
        if isinstance(error, psycopg.Error):
            raise engine.failures.unavailable(error) from engine.failures.cause(error)
        raise
