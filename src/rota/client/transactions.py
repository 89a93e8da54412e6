"""What a `tx=` argument means: which transaction a write joins, and which ones the caller has open."""

from __future__ import annotations

import sys
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple, Protocol

from rota.engines.protocol import Engine, EngineTransaction, QueueEngine, Transaction, TransactionalQueueEngine
from rota.errors import TransactionError
from rota.utils.calls import ContextCall
from rota.utils.event_loops import running_task
from rota.utils.notifier import Address

# The advice for a write that bypasses an open transaction, depending on whether the user's call takes `tx=`.
PASS_TX = "pass tx=, or move the call outside the block"
MOVE_OUTSIDE = "it cannot join one, so move it outside the block"

Tx = Any
"""A store transaction, or a connection or session from one of the supported database libraries."""

_THREADS_INHERIT_CONTEXT = getattr(sys.flags, "thread_inherit_context", False)

# Weak references, so that a transaction whose `__exit__` was interrupted does not block writes forever.
_transactions: ContextVar[tuple[weakref.ref[TransactionState], ...]] = ContextVar("rota_transactions", default=())
current_guard: ContextVar[Guard | None] = ContextVar("rota_current_guard", default=None)
"""The innermost guard around the running job, step or hook."""


class Owner(Protocol):
    """The asyncio task, or the call in a thread, that began a transaction."""

    def done(self) -> bool: ...


class Guard(Protocol):
    """Keeps track of the transactions that a job begins, to roll back those that it leaves open."""

    begun: dict[TransactionState, Owner]
    has_forced_exit: bool


class WriteTarget(NamedTuple):
    """Where a write runs: directly on the engine, or inside a transaction."""

    runner: Engine | Transaction
    wake: Callable[..., object]
    """Wakes the waiters on the given addresses once the write is committed."""
    transaction: Transaction | None = None
    is_in_job: bool = False
    """Whether the caller is a running job of the same store, rather than a producer."""

    def bind(self, queue: QueueEngine) -> TransactionalQueueEngine:
        """Return the queue's operations on this target."""
        if self.is_in_job:
            queue = queue.for_worker()
        return queue if self.transaction is None else self.transaction.queue(queue)


class TransactionState:
    """The lifecycle of a store transaction. `Transaction` and `AsyncTransaction` add the I/O."""

    _is_async: bool

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.committed: bool | None = False
        """Whether the transaction committed, or `None` if an interrupted commit left that unknown."""
        self._transaction: EngineTransaction | None = None
        self._thread_id: int | None = None
        self._addresses: set[Address] = set()
        self._commit_hooks: list[Callable[[], None]] = []
        self._has_undone_savepoint = False

    def _encloses_caller(self, store_id: str) -> bool:
        """Return whether a caller that has this transaction in its context is running inside its block."""
        if self._transaction is None or self._engine.store_id != store_id:
            return False
        if not _THREADS_INHERIT_CONTEXT or threading.get_ident() == self._thread_id:
            return True
        # On free-threaded Python every new thread inherits the context, but only `asyncio.to_thread` should count.
        return threading.current_thread().name.startswith("asyncio_")

    def _active(self) -> EngineTransaction:
        if self._transaction is None:
            state = "has not begun" if self._thread_id is None else "has ended"
            keyword = "async with" if self._is_async else "with"
            raise TransactionError(f"this transaction {state}: use it inside `{keyword} store.transaction() as tx:`")
        return self._transaction

    def _check_can_begin(self) -> None:
        check_outside_transaction(self._engine.store_id, "use that transaction, or its savepoint() for a nested block")
        if self._thread_id is not None:
            raise TransactionError("a transaction can only be entered once: call store.transaction() again")

    def _mark_begun(self, transaction: EngineTransaction) -> None:
        self._transaction = transaction
        self._thread_id = threading.get_ident()
        token = _transactions.set((*_transactions.get(), weakref.ref(self)))
        if guard := current_guard.get():
            guard.begun[self] = running_task() or ContextCall(token)

    def _mark_committed(self) -> None:
        self.committed = True
        self._engine.notifier.wake(*self._addresses)

    def _mark_finished(self) -> None:
        self._transaction = None
        _transactions.set(tuple(reference for reference in _transactions.get() if reference() not in (self, None)))
        if guard := current_guard.get():
            guard.begun.pop(self, None)
        while self.committed and self._commit_hooks:
            self._commit_hooks.pop()()


def join(engine: Engine, tx: Tx, is_async: bool, read_only: bool) -> WriteTarget:
    """Return the target for a call inside `tx`."""
    if not isinstance(tx, TransactionState):
        external = engine.adopt(tx, asynchronous=is_async, read_only=read_only)
        wake = engine.notifier.wake
        return WriteTarget(external, lambda *addresses: external.on_commit(partial(wake, *addresses)), external)
    if tx._is_async is not is_async:
        raise TypeError("cannot mix sync and async: begin the transaction on the store view that makes the call")
    if tx._engine is not engine:
        raise TransactionError(f"tx= is a transaction of another store ({tx._engine.url}): begin it on this one")
    transaction = tx._active()
    return WriteTarget(transaction, lambda *addresses: tx._addresses.update(addresses), transaction)


def on_commit(engine: Engine, tx: Tx, action: Callable[[], None], is_async: bool) -> None:
    """Call `action` once a write with this `tx=` has committed. Plain driver connections never report that."""
    if tx is None:
        action()
    elif isinstance(tx, TransactionState):
        tx._commit_hooks.append(action)
    else:
        engine.adopt(tx, asynchronous=is_async).on_commit(action)


def check_outside_transaction(store_id: str, fix: str) -> None:
    """Reject a write that bypasses an enclosing transaction, since it would deadlock or survive a rollback."""
    for reference in _transactions.get():
        transaction = reference()
        if transaction is not None and transaction._encloses_caller(store_id):
            raise TransactionError(f"this call is inside an open transaction on the same store: {fix}")


def is_open(tx: TransactionState) -> bool:
    """Return whether a store transaction has begun and not ended."""
    return tx._transaction is not None


def find_abandoned(begun: dict[TransactionState, Owner]) -> list[TransactionState]:
    """Return the open transactions of the caller, and of finished asyncio tasks and calls in other threads.

    The others are still in use. A rollback would leave the rest of their blocks writing outside any transaction.
    """
    # The context alone does not show whose a transaction is. When a `sync_to_async` call is cancelled, asgiref before
    # 3.14 copies its context variables to the caller, although its thread may still be in the block.
    known = filter(None, (reference() for reference in _transactions.get()))
    own = [tx for tx in known if tx._is_async or tx._thread_id == threading.get_ident()]
    return [tx for tx, owner in begun.copy().items() if is_open(tx) and (tx in own or owner.done())]


def has_committed(tx: Tx) -> bool | None:
    """Return whether every write with this `tx=` has committed, or `None` if only the store can tell."""
    if not isinstance(tx, TransactionState):
        return True if tx is None else None
    return None if tx.committed and tx._has_undone_savepoint else tx.committed
