"""Adapters for SQLAlchemy connections and sessions.

Statements go through SQLAlchemy rather than the driver, because it begins its transaction on the first one it sees.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakKeyDictionary

from rota.engines.base.adapters import zope
from rota.engines.base.adapters.connection import ConnectionAdapter
from rota.engines.base.statements import Statement, Steps
from rota.errors import TransactionAborted, TransactionError

if TYPE_CHECKING:
    import asyncio


logger = logging.getLogger("rota")

HOOKS_KEY = "rota.commit_hooks"

# If tasks sharing a connection interleaved their savepoints, one's rollback would undo another's work.
_locks: WeakKeyDictionary[Any, asyncio.Lock] = WeakKeyDictionary()


class SQLAlchemyAdapter(ConnectionAdapter):
    """Adapts a `Connection`, `Session` or `scoped_session`."""

    autocommit_hint = "use an isolation level other than AUTOCOMMIT"

    def __init__(self, connection: Any) -> None:
        is_scoped = hasattr(connection, "session_factory")
        super().__init__(connection() if is_scoped else connection)
        self._is_session = hasattr(self.connection, "get_bind")
        self._sync_target: Any = self.connection
        self._transaction: Any = None

    @property
    def _sync_connection(self) -> Any:
        return self._sync_target.connection() if self._is_session else self._sync_target

    @property
    def driver(self) -> Any:
        return self._sync_connection.connection.driver_connection

    @property
    def is_invalidated(self) -> bool:
        return bool(self._sync_connection.invalidated)

    @property
    def uses_numbered_parameters(self) -> bool:
        return bool(self._sync_connection.dialect.driver == "asyncpg")

    @contextmanager
    def translate_errors(self) -> Iterator[None]:
        from sqlalchemy import exc

        try:
            yield
        except exc.PendingRollbackError as error:
            raise TransactionAborted(f"tx= must be rolled back and run again: {error}") from error
        except exc.UnboundExecutionError as error:
            raise TransactionError(
                "tx= is a session with several engines, or with none: pass its connection to the store's database, "
                "as in tx=session.connection(bind_arguments={'mapper': Order})"
            ) from error
        except exc.MissingGreenlet as error:
            raise TransactionError(
                "tx= belongs to an async engine: pass the AsyncSession or AsyncConnection to an async call, or make "
                "this call inside run_sync"
            ) from error
        except exc.InvalidRequestError as error:
            raise TransactionError(f"tx= cannot be used here: {error}") from error

    def execute(self, statement: Statement, values: Any) -> Any:
        connection = self._sync_connection
        result = connection.exec_driver_sql(
            statement.text, values or None, execution_options={"preserve_rowcount": True}
        )
        self._transaction = connection.get_transaction()
        return [tuple(row) for row in result] if statement.returns_rows else result.rowcount

    def mark_written(self) -> None:
        if self._is_session:
            zope.mark_changed(self._sync_target)

    def on_commit(self, action: Callable[[], None]) -> None:
        # Only sessions have an event after the commit. A connection's fires before it.
        if self._is_session and self._transaction is not None:
            session = self._sync_target
            if HOOKS_KEY not in session.info:
                session.info[HOOKS_KEY] = _CommitHooks(session)
            session.info[HOOKS_KEY].add(session, self._transaction, action)


class AsyncSQLAlchemyAdapter(SQLAlchemyAdapter):
    """Adapts an `AsyncConnection`, `AsyncSession` or `async_scoped_session`."""

    async def call_async[T](self, function: Callable[..., T], *args: Any, **kwargs: Any) -> T:
        """Call a function that uses this adapter's sync methods, through SQLAlchemy's greenlet bridge."""
        import asyncio  # Slow to import, and sync applications never need it.

        def call(sync_target: Any) -> T:
            self._sync_target = sync_target
            return function(*args, **kwargs)

        async with _locks.setdefault(self.connection, asyncio.Lock()):
            result: T = await self.connection.run_sync(call)
        return result

    async def run_async[T](self, steps: Steps[T]) -> T:
        return await self.call_async(self.run, steps)


class _Hook(NamedTuple):
    action: Callable[[], None]
    session_transaction: Any
    connection_transaction: Any


class _CommitHooks:
    """The actions to run after a session commits. Rolling back a savepoint discards those added inside it."""

    def __init__(self, session: Any) -> None:
        from sqlalchemy import event

        self._root: Any = None
        self._hooks: list[_Hook] = []
        event.listen(session, "after_commit", self._after_commit)
        event.listen(session, "after_soft_rollback", self._after_rollback)

    def add(self, session: Any, connection_transaction: Any, action: Callable[[], None]) -> None:
        root = session.get_transaction()
        if root is not self._root:
            # Closing a session ends its transaction without firing either event.
            self._root, self._hooks = root, []
        self._hooks.append(_Hook(action, session.get_nested_transaction() or root, connection_transaction))

    def _after_commit(self, session: Any) -> None:
        if session.in_nested_transaction() or session.get_transaction() is not self._root:
            return
        hooks, self._hooks, self._root = self._hooks, [], None
        for hook in hooks:
            if hook.connection_transaction.is_active:
                continue  # The session joined an outer transaction, which has not committed.
            try:
                hook.action()
            except Exception:
                logger.warning("Failed to wake waiting calls after a commit", exc_info=True)

    def _after_rollback(self, session: Any, rolled_back: Any) -> None:
        self._hooks = [hook for hook in self._hooks if rolled_back not in _ancestry(hook.session_transaction)]


def _ancestry(transaction: Any) -> Iterator[Any]:
    while transaction is not None:
        yield transaction
        transaction = transaction.parent
