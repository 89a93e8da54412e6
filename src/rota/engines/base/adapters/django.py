"""The adapter for Django's database connections."""

from collections.abc import Callable
from typing import Any

from rota.engines.base.adapters.connection import ConnectionAdapter
from rota.engines.base.statements import Statement
from rota.errors import TransactionAborted, TransactionError


class DjangoAdapter(ConnectionAdapter):
    """Sends statements directly to the driver, which keeps payloads out of Django's query log."""

    autocommit_hint = "wrap the call in `with transaction.atomic():`"

    def __init__(self, connection: Any, adapt_driver: Callable[[Any], ConnectionAdapter]) -> None:
        super().__init__(connection)
        connection.ensure_connection()
        self._driver_adapter = adapt_driver(connection.connection)

    @property
    def driver(self) -> Any:
        return self._driver_adapter.driver

    def check(self) -> None:
        if self.connection.needs_rollback:
            raise TransactionAborted(
                "an earlier exception broke this transaction.atomic() block, so Django rolls it back: run it again"
            )
        try:
            self.connection.validate_thread_sharing()
        except Exception as error:
            raise TransactionError(f"tx= cannot be used here: {error}") from error

    def execute(self, statement: Statement, values: Any) -> Any:
        return self._driver_adapter.execute(statement, values)

    def on_commit(self, action: Callable[[], None]) -> None:
        # Django has no commit hook for manually managed transactions.
        if self.connection.in_atomic_block:
            self.connection.on_commit(action, robust=True)
