"""``Batch``."""
# Written by tools/make_sync.py from the module with the same name and "_async": edit that one.

from __future__ import annotations

from typing import TYPE_CHECKING

from rota.client.awaited import Awaited

if TYPE_CHECKING:
    from rota.client._sync.queue import Queue
    from rota.client.records import BatchStats


class Batch(Awaited):
    """Jobs that were enqueued together, and the job that follows them. Contract: B."""

    __slots__ = ("_queue", "id", "name")
    _advice = (
        "the batch is stored, and there is nothing to await: in async code, use app.aenqueue_batch, or open the store "
        "with rota.aopen"
    )

    def __init__(self, queue: Queue, id: int, name: str | None) -> None:
        self._queue = queue
        self.id = id
        self.name = name

    @property
    def queue(self) -> str:
        """The name of the queue that the jobs are in."""
        return self._queue.name

    def stats(self) -> BatchStats:
        """Count the jobs. Raises ``LookupError`` a week after the callback was enqueued or cancelled. Contract: B3."""
        row = self._queue._core.engine.batches.get(self.id)
        if row is None:
            raise LookupError(f"there is no batch {self.id} any more: batches are forgotten a week after their end")
        from rota.client.records import batch_stats

        return batch_stats(row)

    def cancel(self) -> int:
        """Delete the pending jobs and the callback, and return how many jobs that were. Running jobs go on.

        The callback is also deleted if it waits in its queue already. Contract: B3.
        """
        return self._queue._change(self._queue._core.engine.batches.cancel, self.id)

    def __repr__(self) -> str:
        name = "" if self.name is None else f" {self.name!r}"
        return f"<{type(self).__name__} {self.id}{name} of queue {self.queue!r}>"
