"""Transactions of the memory engine: what they do is checked at once and changed at the commit (X1, X2)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, TypeVar, TypeVarTuple

from rota.core.models import Claim, NewBatch, NewJob, Settlement
from rota.engines.memory import batches, enqueue, settle
from rota.engines.memory.changes import Changes
from rota.engines.memory.line import Line
from rota.engines.memory.queue import MemoryQueue
from rota.engines.memory.schedules import MemorySchedules
from rota.engines.memory.undoing import Refused

if TYPE_CHECKING:
    from rota.engines.memory.engine import MemoryEngine
    from rota.engines.protocol import QueueEngine

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class MemoryTransaction:
    """``rota.engines.protocol.EngineTransaction`` in memory."""

    connection = None

    def __init__(self, engine: MemoryEngine) -> None:
        self._engine = engine
        self._changes = Changes()
        self._savepoints: dict[str, tuple[int, int]] = {}
        self.call_async = engine.call_async

    def queue(self, queue: QueueEngine) -> QueueEngine:
        assert isinstance(queue, MemoryQueue)
        return TransactionQueue(self._engine, queue, self._changes)

    @property
    def schedules(self) -> MemorySchedules:
        return MemorySchedules(self._engine, self._changes)

    def notify(self, channel: str, payload: str | None) -> None:
        self._changes.add(self._engine.notify, channel, payload)

    def savepoint(self, name: str) -> None:
        self._savepoints[name] = self._changes.size()

    def release(self, name: str) -> None:
        del self._savepoints[name]

    def rollback_to(self, name: str) -> None:
        self._finish(self._changes.cut, *self._savepoints.pop(name))

    def commit(self, then: Callable[[], None]) -> None:
        self._finish(self._changes.make)
        then()

    def rollback(self) -> None:
        self._finish(self._changes.cut, 0, 0)

    def on_commit(self, action: Callable[[], None]) -> None:
        """Not called, because only the caller's own connections need it."""

    def _finish(self, end: Callable[[int, *Ts], None], *arguments: *Ts) -> None:
        """Make or forget changes of all queues in one step."""
        lines = list(self._changes.lines.values())

        def finish(_: Line, now: int) -> None:
            for line in lines:
                line.undo.note(line.recover)
                while not line.latest <= now <= line.quiet_until:
                    line.catch_up(now)
            end(now, *arguments)

        data = self._engine.data
        data.run(lines[0] if lines else data.line(""), finish)


class TransactionQueue(MemoryQueue):
    """A queue whose changes belong to a transaction. It reads what is committed."""

    def __init__(self, engine: MemoryEngine, queue: MemoryQueue, changes: Changes) -> None:
        super().__init__(engine, queue.name, queue.options)
        self._queue = queue
        """The handle, which stores its options only once (L9)."""
        self._changes = changes

    def enqueue(self, job: NewJob) -> int:
        return self._change(enqueue.enqueue_one, job)

    def enqueue_many(self, jobs: Sequence[NewJob]) -> list[int]:
        return self._change(enqueue.enqueue_many, jobs) if jobs else []

    def enqueue_batch(self, jobs: Sequence[NewJob], batch: NewBatch) -> int:
        return self._change(batches.enqueue_batch, self.engine.data, jobs, batch)

    def ack(self, claim: Claim) -> bool:
        return self.ack_many([claim])[0]

    def ack_many(self, claims: Sequence[Claim], *, strict: bool = False) -> list[bool]:
        return self.settle([Settlement(claim, "ack") for claim in claims], strict=strict)

    def settle(self, settlements: Sequence[Settlement], *, strict: bool = False) -> list[bool]:
        return self._change(settle.settle_all, settlements, strict)

    def ack_ids(self, ids: Sequence[int], worker_id: str, *, strict: bool = False) -> int:
        return self._change(settle.ack_ids, ids, worker_id, strict)

    def heartbeat(
        self, claims: Sequence[Claim], extend: int | None, progress: Sequence[str | None] = ()
    ) -> list[int | None]:
        return self._change(settle.heartbeat, claims, extend, progress)

    def _change(self, operation: Callable[[Line, int, *Ts, Changes], T], *arguments: *Ts) -> T:
        """Run an operation that adds to the changes, all of them or none."""

        def change(line: Line, now: int) -> T:
            changes = self._changes
            present = changes.begin(line)
            try:
                return operation(line, now, *arguments, changes)
            except Refused:
                changes.cut(now, *present)
                raise

        return self.engine.data.run(self._queue.line or self._queue.join(), change)
