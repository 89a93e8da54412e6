"""SQLAlchemy's connections and sessions.

Every statement goes through SQLAlchemy, because its transaction begins with the first statement that it sees.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Callable, Sequence
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from rota.engines.base.adapters.connection import CallerConnection
from rota.engines.base.statements import Statement, Steps
from rota.errors import RotaError, TransactionAborted, TransactionError

T = TypeVar("T")

_KEY = "rota.after_commit"
# Several tasks may use an async connection at the same time. Their operations take turns. Otherwise, one that fails
# would also undo what another one has done since then.
_turns: WeakKeyDictionary[Any, asyncio.Lock] = WeakKeyDictionary()


class AlchemyConnection(CallerConnection):
    """A ``Connection``, ``Session`` or ``scoped_session``."""

    advice = "use a connection with another isolation level than AUTOCOMMIT"

    def __init__(self, given: Any) -> None:
        super().__init__(given() if type(given).__name__.endswith("scoped_session") else given)
        self._is_session = "Session" in type(self.given).__name__ or hasattr(self.given, "get_bind")
        # The sync object, also while an operation runs on an async one.
        self._inner: Any = self.given
        # SQLAlchemy's transaction of the last statement.
        self._transaction: Any = None

    @property
    def _connection(self) -> Any:
        # A session takes a connection from its engine.
        return self._inner.connection() if self._is_session else self._inner

    @property
    def driver(self) -> Any:
        return self._connection.connection.driver_connection

    @property
    def numbers_parameters(self) -> bool:
        return bool(self._connection.dialect.driver == "asyncpg")

    def execute(self, statement: Statement, values: Sequence[Any]) -> Any:
        connection = self._connection
        result = connection.exec_driver_sql(
            statement.text, values or None, execution_options={"preserve_rowcount": True}
        )
        self._transaction = connection.get_transaction()
        return list(map(tuple, result.fetchall())) if statement.returns_rows else result.rowcount

    def run(self, steps: Steps[T]) -> T:
        try:
            return super().run(steps)
        except Exception as error:
            refusal = _explain(error)
            if refusal is None:
                raise
            raise refusal from error

    def on_commit(self, action: Callable[[], None]) -> None:
        # A connection reports its commit before the database is asked for it. Only a session reports it afterwards.
        if self._is_session and self._transaction is not None:
            session = getattr(self.given, "sync_session", self.given)
            actions = session.info.get(_KEY)
            if actions is None:
                actions = session.info[_KEY] = _CommitActions(session)
            actions.add(session, self._transaction, action)


class AsyncAlchemyConnection(AlchemyConnection):
    """An ``AsyncConnection``, ``AsyncSession`` or ``async_scoped_session``."""

    async def call_async(self, function: Callable[..., T], *args: Any, **kwargs: Any) -> T:
        """Call a function that uses this connection as if it were sync."""

        def call(inner: Any) -> T:
            self._inner = inner
            return function(*args, **kwargs)

        async with _turns.setdefault(self.given, asyncio.Lock()):
            result: T = await self.given.run_sync(call)
        return result

    async def run_async(self, steps: Steps[T]) -> T:
        return await self.call_async(self.run, steps)


def _explain(error: Exception) -> RotaError | None:
    """Return the error for what SQLAlchemy refuses by itself, or ``None`` for an error of the database."""
    kinds = {kind.__name__ for kind in type(error).__mro__ if kind.__module__.startswith("sqlalchemy.")}
    if "InvalidRequestError" not in kinds:
        return None
    text = str(error.args[0]).rstrip(".") if error.args else type(error).__name__
    if "PendingRollbackError" in kinds:
        return TransactionAborted(f"{text}: the transaction is rolled back, run it again")
    if "UnboundExecutionError" in kinds:
        text = (
            "it is a session with several engines, or with none: pass the connection to the store's database, as in "
            "tx=session.connection(bind_arguments={'mapper': Order})"
        )
    elif "MissingGreenlet" in kinds:
        text = (
            "it belongs to an async engine: use an async store with the AsyncSession or AsyncConnection itself, or "
            "make this call within its run_sync"
        )
    return TransactionError(f"tx= cannot be used here: {text}")


class _CommitActions:
    """What to do after a session commits. An undone savepoint takes its actions along."""

    def __init__(self, session: Any) -> None:
        self._root: Any = None
        # Each with the transaction of the session and that of its connection.
        self._actions: list[tuple[Any, Any, Callable[[], None]]] = []
        event = sys.modules["sqlalchemy"].event
        event.listen(session, "after_commit", self._after_commit)
        event.listen(session, "after_soft_rollback", self._after_rollback)

    def add(self, session: Any, transaction: Any, action: Callable[[], None]) -> None:
        root = session.get_transaction()
        if root is not self._root:
            # The session was closed without a commit or a rollback.
            self._root, self._actions = root, []
        self._actions.append((session.get_nested_transaction() or root, transaction, action))

    def _after_commit(self, session: Any) -> None:
        # This is also called for savepoints.
        if session.in_nested_transaction() or session.get_transaction() is not self._root:
            return
        actions, self._actions, self._root = self._actions, [], None
        for _, transaction, action in actions:
            # The session may have joined a transaction that is still open.
            if not transaction.is_active:
                try:
                    action()
                except Exception:
                    # The caller's commit must not fail because of a hint.
                    logging.getLogger("rota").warning("waking waiters after a commit failed", exc_info=True)

    def _after_rollback(self, session: Any, previous: Any) -> None:
        self._actions = [each for each in self._actions if previous not in _with_parents(each[0])]


def _with_parents(transaction: Any) -> list[Any]:
    found = []
    while transaction is not None:
        found.append(transaction)
        transaction = transaction.parent
    return found
