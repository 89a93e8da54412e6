"""The opened engine."""

from __future__ import annotations

import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, ParamSpec, TypeVar

from rota.core import forks
from rota.core.models import LimitRow
from rota.core.notifier import Notifier
from rota.engines.base.calls import Calls, only_reads
from rota.engines.protocol import DumpEngine, EngineTransaction
from rota.engines.sqlite import channels, diagnostics, external, limits, queries, transaction
from rota.engines.sqlite.connection import Connection, Reader, Writer
from rota.engines.sqlite.monitoring import SqliteWatching
from rota.engines.sqlite.notifier import SqliteWakeups
from rota.engines.sqlite.opening import DatabaseFile, refuse_inherited
from rota.engines.sqlite.queue import SqliteBatches, SqliteQueue
from rota.engines.sqlite.schedules import SqliteSchedules
from rota.engines.sqlite.transaction import SqliteTransaction
from rota.errors import RotaError

P = ParamSpec("P")
T = TypeVar("T")

# Writes take turns at one connection. The other threads can wait for it.
_THREADS, _READING_THREADS = 4, 2


class SqliteEngine:
    """One database file, opened. All threads of a process share it."""

    durable = True

    def __init__(self, file: DatabaseFile, *, url: str, now: Callable[[], int]) -> None:
        self.url = url
        self.now = now
        self.file = file
        self.place = f"sqlite:{file.path}"
        self._listening = SqliteWakeups(file.path, _weak_version(self))
        self.notifier: Notifier = self._listening
        self._start()
        forks.watch(self)
        try:
            # Creates the tables, or raises what is wrong with the file.
            with self.writer.lock:
                self.writer.open()
        except BaseException:
            self.close()
            raise

    def _start(self) -> None:
        """Create what belongs to this process alone. A forked child does it again."""
        self.writer = Writer(self.file, self.url, self.now)
        self._reader = Reader(self.file, self.url, self.now)
        self.write, self.read = self.writer.run, self._reader.run
        # The garbage collector calls this for a forgotten engine, and Python at the end of the program. Functions of
        # ``atexit`` that come later can still use the store.
        self._release = weakref.finalize(self, _release, self._listening, self._reader, self.writer)
        self._calls = Calls(_THREADS)
        # All threads above may be waiting for a transaction to end, so transactions have one of their own.
        self._transaction_calls = Calls(1)
        self._reading_calls = Calls(_READING_THREADS)
        self._locked_for_fork: list[Connection] = []

    # -- Operations ----------------------------------------------------------------------------------------------------

    def queue(self, name: str, options: dict[str, Any]) -> SqliteQueue:
        """Return the operations of a queue."""
        return SqliteQueue(self, name, options)

    @property
    def batches(self) -> SqliteBatches:
        """The batches of the store."""
        return SqliteBatches(self)

    @property
    def schedules(self) -> SqliteSchedules:
        """The schedules of the store."""
        return SqliteSchedules(self)

    @property
    def monitoring(self) -> SqliteWatching:
        """What operators see of the store."""
        return SqliteWatching(self, self._listening.wake_nobody)

    @property
    def moving(self) -> DumpEngine:
        """The contents of the store, for another one."""
        # It is imported here, because most programs never move a store.
        from rota.engines.sqlite.dump import SqliteMoving

        return SqliteMoving(self)

    @only_reads
    def queues(self) -> list[str]:
        """Return the names of the queues that have jobs, options or a suspension, in order."""
        return self.read(queries.find_queues)

    def define_limit(self, name: str, max_running: int | None, rate: str | None) -> None:
        """Define a limit that queues share, or change it."""
        self.write(limits.define, name, max_running, rate)

    @only_reads
    def limits(self) -> list[LimitRow]:
        """Return the limits that queues can share, by name."""
        return self.read(limits.list_shared)

    def notify(self, channel: str, payload: str | None) -> None:
        """Notify the listeners of a channel."""
        self.write(channels.notify, channel, payload)

    def subscribe(self, channel: str) -> channels.TableSubscription:
        """Begin to receive the payloads of a channel."""
        return channels.TableSubscription(self, channel)

    @only_reads
    def diagnostics(self) -> dict[str, Any]:
        """Return what ``rota doctor`` shows of this engine."""
        log_bytes = self.writer.checkpointer.log_size()
        return self._reader.use(lambda cursor: diagnostics.gather(cursor.connection, self.file, log_bytes))

    # -- Transactions --------------------------------------------------------------------------------------------------

    def begin(self) -> SqliteTransaction:
        """Begin a transaction."""
        return transaction.begin(self.writer, self.now, self._transaction_calls)

    def begin_async(self) -> Awaitable[SqliteTransaction]:
        """Begin a transaction without blocking the event loop."""
        return self._calls.call_or_undo(self.begin, SqliteTransaction.rollback, undo_in=self._transaction_calls)

    def adopt(self, connection: Any, *, asynchronous: bool) -> EngineTransaction:
        """Return operations on the caller's own connection."""
        return external.adopt(self.file, self.now, connection, asynchronous=asynchronous)

    # -- Event loops ---------------------------------------------------------------------------------------------------

    def call_async(self, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Awaitable[T]:
        """Run an operation of this engine without blocking the event loop."""
        calls = self._reading_calls if getattr(operation, "only_reads", False) else self._calls
        return calls.call(operation, *args, **kwargs)

    def claim_async(self, claim: Callable[..., T], release: Callable[[T], object], *args: Any) -> Awaitable[T]:
        """Run a claim like ``call_async``. If the awaiting task is cancelled, ``release`` gets the claimed jobs."""
        return self._calls.call_or_undo(claim, release, *args)

    # -- The end -------------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Wait for running operations, then release everything."""
        forks.forget(self)
        self.writer.closed = self._reader.closed = True
        self._release()
        for calls in (self._calls, self._transaction_calls, self._reading_calls):
            calls.close()

    # -- Forks ---------------------------------------------------------------------------------------------------------
    #
    # A forked child cannot use the file if it has inherited a connection: SQLite counts the locks of a process on a
    # file, and in the child this count names locks that only the parent has. So the connections are closed before a
    # fork, and both sides open new ones. If that was not possible, the child refuses the file, and never closes what it
    # inherited.

    def before_fork(self, deadline: float) -> None:
        """Wait for the operations of other threads, and close the connections."""
        if self.writer.find_transaction() is not None:
            return
        connections: tuple[Connection, ...] = (self.writer, self._reader)
        for connection in connections:
            if not connection.prepare_fork(forks.left(deadline)):
                return
            self._locked_for_fork.append(connection)
        for connection in connections:
            connection.close()

    def after_fork(self, *, child: bool) -> None:
        """Go on in the parent, and begin anew in the child."""
        if not child:
            while self._locked_for_fork:
                self._locked_for_fork.pop().end_fork()
            return
        for inherited in (self.writer, self._reader):
            if inherited.leak():
                refuse_inherited(self.file.path)
        self.writer.checkpointer.forget()
        self._listening.forked()
        self._release.detach()
        self._start()


def _weak_version(engine: SqliteEngine) -> Callable[[], int | None]:
    """Return ``foreign_version`` for the listener, whose thread must not keep a forgotten engine alive."""
    reference = weakref.ref(engine)

    def version() -> int | None:
        found = reference()
        return None if found is None else found.writer.foreign_version()

    return version


def _release(listening: SqliteWakeups, *connections: Connection) -> None:
    """Close what the engine has opened. The last connection moves the log, and must do so under the lock."""
    listening.close()
    for connection in connections:
        with suppress(RotaError):
            connection.close_when_free()
