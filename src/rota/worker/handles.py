"""The jobs that handlers get. They know whether their handler has ended them, and whether their claim is lost."""

from __future__ import annotations

import asyncio
import threading
from typing import TYPE_CHECKING, Any

from rota.client._async.job import AsyncJob
from rota.client._sync.job import Job
from rota.client.session import TransactionState
from rota.core import rules
from rota.core.models import Outcome

if TYPE_CHECKING:
    from rota.client._sync.store import Store
    from rota.core.codecs import Codec
    from rota.tasks.task import TaskDefinition


class _TaskResults:
    """Encodes what a task returns as its annotation says."""

    def __init__(self, codec: Codec, task: TaskDefinition) -> None:
        self._codec = codec
        self._task = task

    def encode(self, value: Any) -> str:
        return self._codec.encode(self._task.signature.dump_result(value))


def queue_forms(store: Store, name: str, codec: Codec | None = None, task: TaskDefinition | None = None) -> list[Any]:
    """Return the queue for sync and for async calls. Each knows both, because any code may end a job."""
    forms: list[Any] = [store.queue(name, codec=codec), store.as_async().queue(name, codec=codec)]
    for form in forms:
        form.as_sync, form.as_async = forms
        if task is not None:
            form.context.result_codec = _TaskResults(form.context.result_codec, task)
    return forms


class HandledJob:
    """What the worker notes on a job. ``ended_in`` is set while and after the handler ends its own job."""

    _notes_end = True
    ended_in: Any = None
    """The transaction in which the handler has ended the job, or ``True`` if there was none."""
    ended_as: Outcome
    returned: Any = None
    """What the task has returned, while the functions around it still run."""
    _progress: str
    _queue: Any

    def __init__(self, queue, claim):
        super().__init__(queue.context, claim)
        self._queue = queue

    def on_settle(self, outcome, tx):
        self._note_end(outcome and (tx or True), outcome or 'ack')

    def ack(self, result: Any = None, *, tx: Any = None) -> Any:
        """End the job as done. The queue notes it here."""
        return self._queue.ack(self, result, tx=tx)

    def _note_end(self, ended_in: Any, outcome: Outcome = "ack") -> None:
        """Note that the handler ends the job, in a transaction or not, or with ``None`` that it has not."""
        self.ended_in, self.ended_as = ended_in, outcome

    def has_ended(self) -> bool:
        """Return whether the handler has certainly ended the job. It may have rolled back its own transaction."""
        tx = self.ended_in
        return tx is True or (isinstance(tx, TransactionState) and tx.committed is True)

    def complete(self, tx: Any) -> bool:
        """End the job with what the task has returned, from sync code, wherever the task runs."""
        return bool(self._queue.as_sync.ack(self, self.returned, tx=tx))

    def progress(self, done: float, text: str = "") -> None:
        """Report how much is done, from 0 to 1. The worker stores it within about a second. Contract: Q16."""
        self._progress = rules.encode_progress(done, text)
        self._queue.store_progress_soon()

    async def acomplete(self, tx: Any) -> bool:
        """Do the same from async code."""
        return bool(await self._queue.as_async.ack(self, self.returned, tx=tx))


class WorkerJob(HandledJob, Job):
    """A job in a sync handler."""

    @property
    def lost(self) -> threading.Event:
        """Set when the claim is lost, the time of the handler is over, or the worker does not wait any longer."""
        event: threading.Event = self.__dict__.get("_lost") or self.__dict__.setdefault("_lost", threading.Event())
        return event


class WorkerAsyncJob(HandledJob, AsyncJob):
    """A job in an async handler."""

    @property
    def lost(self) -> asyncio.Event:
        """Set when the claim is lost or the time of the handler is over."""
        event: asyncio.Event = self.__dict__.get("_lost") or self.__dict__.setdefault("_lost", asyncio.Event())
        return event
