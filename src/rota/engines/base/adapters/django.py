"""Django's connection."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import Any

from rota.engines.base.adapters.connection import CallerConnection
from rota.engines.base.statements import Statement
from rota.errors import TransactionAborted, TransactionError


class DjangoConnection(CallerConnection):
    """The connection of one alias in this thread. Statements go to its driver, because Django would log them."""

    advice = "Django would commit each statement by itself here, so write with transaction.atomic()"

    def __init__(self, given: Any, recognise_driver: Callable[[Any], CallerConnection]) -> None:
        super().__init__(given)
        # ``django.db.connection`` stands for the connection of the running thread.
        proxied = getattr(given, "_connections", None)
        self._wrapper = given if proxied is None else proxied[given._alias]
        self._wrapper.ensure_connection()
        self._driver = recognise_driver(self._wrapper.connection)

    @property
    def driver(self) -> Any:
        return self._driver.driver

    def check(self) -> None:
        if self._wrapper.needs_rollback:
            raise TransactionAborted(
                "an exception has left an inner block of this transaction.atomic(), so Django rolls it back: run it "
                "again"
            )
        try:
            self._wrapper.validate_thread_sharing()
        except Exception as error:
            raise TransactionError(f"tx= cannot be used here: {error}") from error

    def execute(self, statement: Statement, values: Sequence[Any]) -> Any:
        return self._driver.execute(statement, values)

    def on_commit(self, action: Callable[[], None]) -> None:
        # Django calls it after the commit of the outermost block. Without a block, nothing is called.
        if self._wrapper.in_atomic_block:
            sys.modules["django.db"].transaction.on_commit(action, using=self._wrapper.alias, robust=True)
