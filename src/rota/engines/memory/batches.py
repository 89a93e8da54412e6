"""Batches (section B). Each batch has the ids of its live and dead jobs, and each of these jobs has its batch."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import TYPE_CHECKING

from rota.core import rules
from rota.core.models import BatchRow, NewBatch, NewJob
from rota.engines.memory import admin
from rota.engines.memory.changes import Changes
from rota.engines.memory.enqueue import enqueue_one
from rota.engines.memory.line import Line
from rota.engines.memory.undoing import Refused

if TYPE_CHECKING:
    from rota.engines.memory.data import Data
    from rota.engines.memory.engine import MemoryEngine


class Batch:
    """Jobs that were enqueued together."""

    __slots__ = ("_data", "callback_id", "dead", "enqueued_at", "finished_at", "id", "live", "new", "queue", "total")

    def __init__(self, data: Data, number: int, queue: str, now: int, new: NewBatch) -> None:
        self._data = data
        self.id = number
        self.queue = queue
        self.enqueued_at = now
        self.new = new
        self.total = 0
        self.live: set[int] = set()
        self.dead: set[int] = set()
        self.finished_at: int | None = None
        """When the callback was enqueued or cancelled."""
        self.callback_id: int | None = None

    @property
    def keeps_dead(self) -> bool:
        """Whether its dead jobs hold back the callback, and so must be kept (B1)."""
        return self.new.when == "done" and self.finished_at is None

    def start(self, line: Line, ids: Iterable[int]) -> None:
        """Begin with these jobs, which have just been stored."""
        line.undo.note_item(self._data.batches, self.id)
        self._data.batches[self.id] = self
        self.live.update(ids)
        self.total = len(self.live)
        for number in self.live:
            job = line.jobs[number]
            job.batch = self
            job.is_special = True
        self.callback_if_ended(line)

    def leave(self, line: Line, job_id: int, *, is_dead: bool = False) -> None:
        """Note that a job is not live any more, or was deleted after it had died."""
        self._sort(line, self.live, job_id, belongs=False)
        self._sort(line, self.dead, job_id, belongs=is_dead)
        self.callback_if_ended(line)

    def revive(self, line: Line, old_id: int, job_id: int) -> None:
        """Note that a dead job is live again."""
        self._sort(line, self.dead, old_id, belongs=False)
        self._sort(line, self.live, job_id, belongs=True)

    def _sort(self, line: Line, ids: set[int], job_id: int, *, belongs: bool) -> None:
        if belongs != (job_id in ids):
            line.undo.note(ids.discard if belongs else ids.add, job_id)
            (ids.add if belongs else ids.discard)(job_id)

    def callback_if_ended(self, line: Line) -> None:
        """Enqueue the callback if nothing holds it back any more."""
        if self.live or self.finished_at is not None or (self.keeps_dead and self.dead):
            return
        now = line.latest
        target = self.callback_line(line)
        new = self.new.callback
        if target.transport and new.group is None:
            new = new._replace(group=str(self.id))
        line.undo.note(setattr, self, "finished_at", None)
        self.finished_at = now
        self.callback_id = enqueue_one(target, now, new, None)

    def callback_line(self, line: Line) -> Line:
        """Return the queue of the callback, ready for changes by the present operation of another queue."""
        now, target = line.latest, self._data.lines[self.new.queue]
        if target is not line:
            line.undo.note(target.recover)
            while not target.latest <= now <= target.quiet_until:
                target.catch_up(now)
        return target

    def row(self) -> BatchRow:
        """Return all that is known of the batch."""
        return BatchRow(
            id=self.id,
            name=self.new.name,
            queue=self.queue,
            when=self.new.when,
            enqueued_at=self.enqueued_at,
            total=self.total,
            open=len(self.live),
            dead=len(self.dead),
            callback_queue=self.new.queue,
            callback_id=self.callback_id,
            finished_at=self.finished_at,
        )


def enqueue_batch(
    line: Line, now: int, data: Data, jobs: Sequence[NewJob], new: NewBatch, changes: Changes | None
) -> int:
    """Store all jobs and their batch, or nothing."""
    admin.join(data.line(new.queue), now, new.options, data.lines)
    number = next(line.numbers)
    planned = Changes() if changes is None else changes
    try:
        ids = [enqueue_one(line, now, job, planned) for job in jobs]
    except Refused:
        if changes is None:
            planned.cut(now, 0, 0)
        raise
    # The others have taken keys, so these jobs do not belong to the batch.
    planned.add(Batch(data, number, line.name, now, new).start, line, [id for id in ids if id > 0])
    if changes is None:
        planned.make(now)
    return number


def cancel(line: Line, now: int, batch: Batch) -> int:
    """Delete the pending jobs of a batch and its callback."""
    pending = [number for number in sorted(batch.live) if line.jobs[number].claim is None]
    line.check_unlocked(pending)
    target = line if batch.callback_id is None else batch.callback_line(line)
    callback = target.jobs.get(batch.callback_id or 0)
    if callback is not None and callback.claim is None:
        target.check_unlocked([callback.id])
        admin.delete(target, now, callback)
    if batch.finished_at is None:
        line.undo.note(setattr, batch, "finished_at", None)
        batch.finished_at = now
        for number in batch.dead:
            line.keep(number, line.ended[number])
    for number in pending:
        admin.delete(line, now, line.jobs[number])
    return len(pending)


def forget(line: Line, now: int, batches: dict[int, Batch]) -> int | None:
    """Forget old batches. The callbacks need no look, because each settlement decides on them."""
    for batch in list(islice(batches.values(), rules.CLEANUP_LIMIT)):
        if batch.finished_at is not None and batch.finished_at + rules.BATCH_RETENTION <= now:
            line.undo.note_item(batches, batch.id)
            del batches[batch.id]
    return now + rules.BATCH_CLEANUP_INTERVAL if batches else None


def get(line: Line, now: int, batches: dict[int, Batch], batch_id: int) -> BatchRow | None:
    """Return a batch."""
    batch = batches.get(batch_id)
    return None if batch is None else batch.row()


def find(
    line: Line, now: int, batches: dict[int, Batch], name: str | None, limit: int, before: int | None
) -> list[BatchRow]:
    """Return batches, newest first."""
    found = (
        batch.row()
        for batch in sorted(batches.values(), key=lambda batch: -batch.id)
        if (name is None or batch.new.name == name) and (before is None or batch.id < before)
    )
    return [*islice(found, limit)]


class MemoryBatches:
    """``rota.engines.protocol.BatchEngine`` in memory."""

    __slots__ = ("_engine",)

    def __init__(self, engine: MemoryEngine) -> None:
        self._engine = engine

    def get(self, batch_id: int) -> BatchRow | None:
        data = self._engine.data
        return data.run_for_store(get, data.batches, batch_id)

    def find(self, name: str | None, limit: int, before: int | None) -> list[BatchRow]:
        data = self._engine.data
        return data.run_for_store(find, data.batches, name, limit, before)

    def cancel(self, batch_id: int) -> int:
        data = self._engine.data
        batch = data.batches.get(batch_id)
        return 0 if batch is None else data.run(data.lines[batch.queue], cancel, batch)

    def look(self) -> int | None:
        data = self._engine.data
        return data.run_for_store(forget, data.batches)
