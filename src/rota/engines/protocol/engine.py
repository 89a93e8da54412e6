"""What an opened engine does, apart from its queues."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, ParamSpec, Protocol, TypeVar

from rota.core.notifier import Notifier
from rota.engines.protocol.batches import BatchEngine
from rota.engines.protocol.limits import LimitsEngine
from rota.engines.protocol.moving import DumpEngine
from rota.engines.protocol.queue import QueueEngine
from rota.engines.protocol.schedules import ScheduleEngine
from rota.engines.protocol.watching import MonitoringEngine

P = ParamSpec("P")
T = TypeVar("T")


class Subscription(Protocol):
    """A listener of a channel (X6)."""

    def take(self) -> list[str | None]:
        """Return the payloads that have arrived since the last call, oldest first, without waiting."""

    def close(self) -> None:
        """Stop receiving."""


class EngineTransaction(Protocol):
    """A transaction of the store, or the caller's own connection (X1, X4).

    If the object of an open transaction of the store is deleted, its end was interrupted. Then the engine rolls it back
    (C11).
    """

    @property
    def connection(self) -> Any:
        """The driver's own connection, or ``None`` for the memory engine."""

    def queue(self, queue: QueueEngine) -> QueueEngine:
        """Return the same queue with the operations that take ``tx=``. They belong to this transaction."""

    @property
    def schedules(self) -> ScheduleEngine:
        """The schedules of the store, with operations that belong to this transaction."""

    def notify(self, channel: str, payload: str | None) -> None:
        """Notify the listeners of a channel when the transaction commits (X6)."""

    def savepoint(self, name: str) -> None:
        """Begin a part of the transaction that can be undone alone."""

    def release(self, name: str) -> None:
        """End a savepoint and keep its changes."""

    def rollback_to(self, name: str) -> None:
        """Undo what was done since the savepoint, and end it."""

    def commit(self, then: Callable[[], None]) -> None:
        """Commit, then call ``then``. Raises ``OutcomeUnknown`` or ``TransactionAborted`` if it did not commit."""

    def rollback(self) -> None:
        """Undo everything. Does nothing if the transaction has ended."""

    def call_async(self, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Awaitable[T]:
        """Run an operation of this transaction without blocking the event loop."""

    def on_commit(self, action: Callable[[], None]) -> None:
        """Call ``action`` after the caller has committed the own connection, if its library says when that is."""


class Engine(LimitsEngine, Protocol):
    r"""One opened engine, which sync and async stores share.

    ## X. Transactions, notify, wake-ups

    - **X1** `with store.transaction() as tx:` everything done with `tx=tx` becomes visible together at commit, or not
      at all; wake-ups follow the commit. `tx.connection` is the driver's own connection. Memory is atomic and isolated,
      too. A write or claim on the same store *without* `tx=` raises `TransactionError` at once if it comes from the
      thread of a sync transaction, from the asyncio task of an async one, or from an asyncio task or `to_thread` call
      that was started inside its block.
    - **X2** A settlement inside a transaction is judged when it is called. Until the transaction ends, the job cannot
      be claimed, swept or cancelled, and it counts as running (L3), also after its deadline: claims and sweeps pass it
      over, other calls wait briefly and raise `EngineBusy`. A rollback restores the claim with its old deadline, which
      may have passed. SQLite has one writer: while a transaction is open, every other write waits, heartbeats too. So
      keep transactions there much shorter than the visibility.
    - **X3** With `tx=`, a settlement that is not valid raises `LeaseLost` instead of returning `False`, so that an
      ignored result cannot commit an effect without its ack. In a batch, one claim that is not valid raises it for the
      whole batch, and nothing changes.
    - **X4** `tx=` also accepts the caller's **own** open connection: `sqlite3`, `psycopg`, `asyncpg`, SQLAlchemy
      `Connection`/`Session` and their async forms, Django's `connection`. Rota never commits, rolls back or retries on
      it; if the database aborts it: `TransactionAborted`. Valkey refuses it (`TypeError`), because no database can
      commit together with it.
    - **X5** `store.outbox(name, deliver)`: a queue with the outbox stamp, for what has to reach another system after
      the commit. Workers on this store call `deliver(payload)` for each of its jobs. Without `deliver`, a worker in
      another program does the work.
    - **X6** `store.notify(channel, payload=None)`, `store.listen(channel)`: to everybody who listens, at most once, not
      replayed, payload ≤ 7,000 bytes.
    - **X7** Wake-ups make `wait=` and workers fast. Polling finds every job, even if a wake-up is lost: a waiting claim
      returns within a second of something becoming claimable.
    - **X8** Idle waiting costs a small, bounded number of statements. `store.close()` makes waiting calls raise
      `StoreClosed` within a second.
    """

    url: str
    """For people. It contains no password."""
    place: str
    """Identifies the stored data. Two engines with the same place have the same jobs."""
    durable: bool
    """Whether payloads are always encoded (P1, T6)."""
    notifier: Notifier
    now: Callable[[], int]

    def queue(self, name: str, options: dict[str, Any]) -> QueueEngine:
        """Return the operations of a queue. ``options`` has the options of the line that the handle names (L9)."""

    @property
    def batches(self) -> BatchEngine:
        """The batches of the store."""

    @property
    def schedules(self) -> ScheduleEngine:
        """The schedules of the store."""

    @property
    def monitoring(self) -> MonitoringEngine:
        """What operators see of the store."""

    @property
    def moving(self) -> DumpEngine:
        """The contents of the store, for another one."""

    def queues(self) -> list[str]:
        """Return the names of the queues that have jobs, options or a suspension, in order."""

    def notify(self, channel: str, payload: str | None) -> None:
        """Notify the listeners of a channel (X6)."""

    def subscribe(self, channel: str) -> Subscription:
        """Begin to receive the payloads of a channel."""

    def begin(self) -> EngineTransaction:
        """Begin a transaction (X1)."""

    def begin_async(self) -> Awaitable[EngineTransaction]:
        """Begin a transaction without blocking the event loop. If the task is cancelled, it is rolled back."""

    def adopt(self, connection: Any, *, asynchronous: bool) -> EngineTransaction:
        """Return operations on the caller's own connection (X4). Reads and writes nothing.

        Raises ``TypeError`` for anything that cannot be a connection to this engine.
        """

    def call_async(self, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Awaitable[T]:
        """Run an operation of this engine without blocking the event loop.

        If the awaiting task is cancelled, the operation has happened completely or not at all (C11).
        """

    def claim_async(self, claim: Callable[..., T], release: Callable[[T], object], *args: Any) -> Awaitable[T]:
        """Run a claim like ``call_async``. If the awaiting task is cancelled, ``release`` gets the claimed jobs."""

    def diagnostics(self) -> dict[str, Any]:
        """Return what ``rota doctor`` shows of this engine."""

    def close(self) -> None:
        """Wait for running operations, then release everything. Later operations raise ``StoreClosed``."""
