"""What ``Transaction`` and ``AsyncTransaction`` share, and where a call with ``tx=`` runs (X1, X4)."""

from __future__ import annotations

import weakref
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, ParamSpec, Protocol, TypeVar

from rota.client.session import Core
from rota.core.notifier import Address
from rota.engines.protocol import EngineTransaction, QueueEngine
from rota.errors import TransactionError

P = ParamSpec("P")
T = TypeVar("T")

# A transaction of the store, or the caller's own connection, whose type Rota does not import.
Tx = Any


class AsyncCall(Protocol):
    """Runs an operation of an engine without blocking the event loop."""

    def __call__(self, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Awaitable[T]: ...


class Scope:
    """Where the operations of a queue run: each by itself, or all in one transaction.

    ``wake`` wakes the calls that wait at the given addresses, after the commit. In a transaction, a settlement that is
    not valid raises ``LeaseLost`` (X3).
    """

    __slots__ = ("call", "queue", "transaction", "wake")

    def __init__(
        self,
        queue: QueueEngine,
        call: AsyncCall,
        wake: Callable[..., object],
        transaction: EngineTransaction | None = None,
    ) -> None:
        self.queue = queue
        self.call = call
        self.wake = wake
        self.transaction = transaction


# Tasks and ``to_thread`` calls that start inside the block of a transaction inherit this. The references are weak, so
# that a transaction whose end was interrupted does not refuse writes for ever.
_open: ContextVar[tuple[weakref.ref[TransactionBase], ...]] = ContextVar("rota_open_transactions", default=())
in_transaction = _open.get


def refuse_bypass(core: Core) -> None:
    """Raise ``TransactionError`` if a write without ``tx=`` comes from the block of a transaction of the same store.

    It would wait for the transaction that waits for it, or remain after a rollback.
    """
    for reference in in_transaction():
        transaction = reference()
        if (
            transaction is not None
            and transaction._engine is not None
            and transaction._core.engine.place == core.engine.place
        ):
            raise TransactionError(
                "this call is in the block of an open transaction of the same store and does not belong to it: pass "
                "tx=, or call it after the block (claims take no tx=, so claim before it)"
            )


def _still_open() -> tuple[weakref.ref[TransactionBase], ...]:
    return tuple(
        reference
        for reference in in_transaction()
        if (transaction := reference()) is not None and transaction._engine is not None
    )


class TransactionBase:
    """A transaction that has not begun, is open, or has ended."""

    _asynchronous: bool
    committed: bool | None = False
    """Whether its changes are stored. ``None``: not known, because the commit was interrupted (C11)."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._engine: EngineTransaction | None = None
        self._has_begun = False
        self._addresses: dict[Address, None] = {}
        self._savepoints = 0

    @property
    def connection(self) -> Any:
        """The driver's own connection, for statements of your own. ``None`` for a store in memory."""
        return self._running.connection

    @property
    def _running(self) -> EngineTransaction:
        """The engine's side of the open transaction."""
        if self._engine is None:
            state = "has ended" if self._has_begun else "has not begun"
            raise TransactionError(f"this transaction {state}: use it inside its block, with store.transaction() as tx")
        return self._engine

    def _wake_after_commit(self, *addresses: Address) -> None:
        """Wake the waiters of these addresses if the transaction commits."""
        self._addresses.update(dict.fromkeys(addresses))

    def _check_new(self) -> None:
        self._core.check_open()
        refuse_bypass(self._core)
        if self._has_begun:
            raise TransactionError("a transaction can be entered once: begin another one with store.transaction()")

    def _begin(self, engine: EngineTransaction) -> None:
        self._engine, self._has_begun = engine, True
        _open.set((*_still_open(), weakref.ref(self)))

    def _end(self) -> None:
        self._engine = None
        _open.set(_still_open())

    def _after_commit(self) -> None:
        self.committed = True
        self._core.notifier.wake(*self._addresses)


def transaction_scope(core: Core, queue: QueueEngine, tx: Tx, *, asynchronous: bool) -> Scope:
    """Return the scope of a call with ``tx=``. Raises ``TypeError`` or ``TransactionError`` for a wrong one."""
    engine, wake = engine_transaction(core, tx, asynchronous=asynchronous)
    return Scope(engine.queue(queue), engine.call_async, wake, engine)


def engine_transaction(core: Core, tx: Tx, *, asynchronous: bool) -> tuple[EngineTransaction, Callable[..., object]]:
    """Return the engine's side of ``tx=``, and a function that wakes the waiters of addresses after the commit."""
    core.check_open()
    if not isinstance(tx, TransactionBase):
        own = core.engine.adopt(tx, asynchronous=asynchronous)
        return own, lambda *addresses: own.on_commit(partial(core.notifier.wake, *addresses))
    if tx._asynchronous is not asynchronous:
        raise TypeError(
            "tx= is a transaction of the other kind: async calls need one of an async store, sync calls not"
        )
    engine = tx._running
    if tx._core.engine is not core.engine:
        raise TransactionError(f"tx= is a transaction of {tx._core.engine.url}, but this call is for {core.engine.url}")
    return engine, tx._wake_after_commit
