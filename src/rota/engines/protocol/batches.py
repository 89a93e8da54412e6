"""What an engine does with batches."""

from __future__ import annotations

from typing import Protocol

from rota.core.models import BatchRow


class BatchEngine(Protocol):
    r"""The batches of one engine. ``QueueEngine.enqueue_batch`` stores them.

    ## B. Batches

    - **B1** `queue.enqueue_batch(items, then=rota.JobSpec(…), *, when="settled" | "done", name=None, tx=None) -> Batch`
      stores the jobs, the batch and its callback in one commit. The callback (in the same queue, or in `queue=` of
      its item) is enqueued exactly once, when all jobs of the batch have ended. With `when="done"`, a dead job holds it
      back until the job is redriven and succeeds, or is purged by hand; `keep_dead` does not delete the job before
      that.
    - **B2** No counter decides, but the jobs themselves. An empty batch, one job, cancelled, expired and dead jobs, two
      jobs that end at the same instant, a crash at any point, acks in the caller's transaction: all give exactly one
      callback. It is in the commit of the last settlement, or comes within a second after it while a worker of the
      store runs. An expired job ends when it is swept (Q12). A job that is redriven after the callback does not cause
      another one. A settlement in a long transaction does not hold up the others of its batch.
    - **B3** `batch.stats()`: `total`, `open` (pending or processing), `dead`, and `done` (all others, also cancelled
      and purged ones). `batch.cancel()` cancels the pending jobs and the callback; running jobs go on.
      `store.batch(id)` and `store.batches(name=None)` find a batch again; `batch.id`. A batch is forgotten a week after
      its callback was enqueued or cancelled.

    If an item of a batch has a key that another job has taken, nothing is stored for it, and the batch does not wait
    for the other job. The callback itself takes no key. In a transport, where every message has a group, a callback
    without one has the id of its batch as its group.
    """

    def get(self, batch_id: int) -> BatchRow | None:
        """Return a batch. Contract: B3."""

    def find(self, name: str | None, limit: int, before: int | None) -> list[BatchRow]:
        """Return the batches with this name, or all, with ids below ``before``, newest first. Contract: B3."""

    def cancel(self, batch_id: int) -> int:
        """Delete the pending jobs of a batch and its callback, and return how many jobs that were. Contract: B3."""

    def look(self) -> int | None:
        """Enqueue callbacks that no settlement could decide on, and forget old batches.

        Returns when to call it again, or ``None`` if that is not necessary before a new batch is enqueued.
        Contract: B2.
        """
