"""``Transaction``."""
# Written by tools/make_sync.py from the module with the same name and "_async": edit that one.

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from rota.client._sync.queue import Queue
from rota.client.transaction_base import TransactionBase
from rota.core import rules, validation
from rota.core.notifier import channel_address
from rota.errors import OutcomeUnknown, RotaError


class Transaction(TransactionBase):
    """Everything that is done with ``tx=`` becomes visible together when the block ends, or not at all (X1).

    An exception that leaves the block rolls the transaction back. The end of the block raises ``TransactionAborted`` if
    the database has rolled it back, and ``OutcomeUnknown`` if the connection broke during the commit.
    """

    _asynchronous = False

    def enqueue(self, queue: str, payload: Any, **options: Any) -> int:
        """Enqueue a job with the default options of Q1, or those of ``Queue.enqueue`` that are given."""
        return Queue(self._core, queue, rules.DEFAULT_JOB_OPTIONS).enqueue(payload, **options, tx=self)

    def notify(self, channel: str, payload: str | None = None) -> None:
        """Notify the listeners of a channel when the transaction commits (X6)."""
        engine = self._running
        engine.notify(validation.name(channel, "channel"), validation.channel_payload(payload))
        self._wake_after_commit(channel_address(channel))

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Begin a part of the transaction that an exception undoes alone, when it leaves the block."""
        engine = self._running
        self._savepoints += 1
        name = f"rota_{self._savepoints}"
        engine.savepoint(name)
        try:
            yield
        except BaseException:
            if self._engine is not None:
                engine.rollback_to(name)
            raise
        if self._engine is not None:
            engine.release(name)

    def rollback(self) -> None:
        """Undo everything and end the transaction. The block may go on without it."""
        engine = self._running
        self._end()
        engine.rollback()

    def __enter__(self) -> Transaction:
        self._check_new()
        self._begin(self._core.engine.begin())
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._engine is None:
            return
        if kind is not None:
            self.rollback()
            return
        engine = self._running
        self.committed = None
        try:
            engine.commit(self._after_commit)
        except BaseException as error:
            if self.committed is None and not isinstance(error, OutcomeUnknown):
                # An interrupted commit may not have begun.
                engine.rollback()
                if isinstance(error, RotaError) or self._asynchronous:
                    self.committed = False
            raise
        finally:
            self._end()
