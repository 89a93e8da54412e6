"""The queue protocol, mapped onto the operation modules."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar, TypeVarTuple

from rota.core import models
from rota.engines.memory import admin, batches, checkpoints, claim, enqueue, limits, options, queries, settle
from rota.engines.memory.connection import Connection
from rota.engines.memory.state import QueueState, StoreState
from rota.engines.memory.writes import WriteSet

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class MemoryQueue:
    """The in-memory `QueueEngine`."""

    def __init__(self, connection: Connection, name: str, unsaved_options: dict[str, Any]) -> None:
        self.name = name
        self._connection = connection
        self._unsaved_options = unsaved_options

    def bind(self, connection: Connection) -> MemoryQueue:
        """Return this handle on a transaction's connection. The two share their options, which are saved only once."""
        return MemoryQueue(connection, self.name, self._unsaved_options)

    def for_worker(self) -> MemoryQueue:
        return self

    def enqueue(self, jobs: Sequence[models.NewJob]) -> list[models.EnqueueResult]:
        return self._stage(enqueue.enqueue, jobs) if jobs else []

    def enqueue_batch(self, jobs: Sequence[models.NewJob], batch: models.NewBatch) -> int:
        return self._stage(batches.enqueue_batch, jobs, batch)

    def claim(self, request: models.ClaimRequest) -> models.ClaimResult:
        if request.total <= 0:
            return models.ClaimResult([])
        return self._write(claim.claim, request)

    def settle(
        self, settlements: Sequence[models.Settlement], skip_locked: bool = False, *, strict: bool = False
    ) -> list[bool | None]:
        return self._stage(settle.settle, settlements, skip_locked, strict)

    def heartbeat(
        self, claims: Sequence[models.Claim], extend: int | None, progress: Sequence[str | None] = ()
    ) -> list[int | None]:
        return self._stage(settle.heartbeat, claims, extend, progress)

    def save_checkpoint(self, claim: models.Claim, name: str, value: str) -> bool:
        return self._stage(checkpoints.save, claim, name, value)

    def signal(self, job_id: int, name: str, value: str) -> bool:
        return self._stage(checkpoints.signal, job_id, name, value)

    def checkpoints(self, job_ids: Sequence[int], prefix: str = "") -> list[models.CheckpointRow]:
        return self._read(checkpoints.load, job_ids, prefix)

    def save_output(self, rows: Sequence[models.OutputRow], skip_locked: bool = False) -> list[int]:
        self._write(checkpoints.save_output, rows)
        return []

    def read_output(self, job_id: int, names: Sequence[str]) -> list[str | None]:
        return self._read(checkpoints.read_output, job_id, names)

    def delete_orphans(self, job_ids: Sequence[int]) -> list[int]:
        return self._write(checkpoints.delete_orphans, job_ids)

    def cancel(self, job_id: int) -> bool:
        return self._write(admin.cancel, job_id)

    def spend(self, limit: str, amount: int, max_wait: int | None) -> models.Charge | None:
        return self._write(limits.spend, limit, amount, max_wait)

    def run_now(self, job_id: int) -> bool:
        return self._write(admin.run_now, job_id)

    def pause(self, group: str | None, reason: str | None, until: int | None) -> bool:
        return self._write(admin.pause, group, reason, until)

    def resume(self, group: str | None) -> bool:
        return self._write(admin.resume, group)

    def sweep(self) -> int:
        return self._write(admin.sweep)

    def redrive(
        self, ids: Sequence[int], position: models.Position, times: Sequence[int] = ()
    ) -> list[models.RedriveRow]:
        return self._write(admin.redrive, ids, position, times)

    def purge(self, where: models.JobFilter) -> int:
        return self._write(admin.purge, where)

    def configure(self, changes: dict[str, Any]) -> None:
        self._write(options.configure, changes)

    def options(self) -> models.QueueOptions:
        return self._read(lambda _, queue: queue.options)

    def get(self, job_id: int) -> models.JobRow | None:
        return self._read(queries.get, job_id)

    def watch(self, job_id: int) -> models.JobRow | None:
        # All waiters are in this process, where the client wakes them.
        return self.get(job_id)

    def peek(self, n: int) -> list[models.JobRow]:
        return self._read(claim.peek, n)

    def list_jobs(
        self, where: models.JobFilter, limit: int, after: int | None, newest_first: bool = False
    ) -> tuple[list[models.JobRow], int | None]:
        return self._read(queries.list_jobs, where, limit, after, newest_first)

    def find_key(self, unique_key: str) -> int | None:
        return self._read(lambda _, queue: queue.key_holder(unique_key))

    def failures(self, where: models.JobFilter, limit: int) -> list[models.ErrorGroupRow]:
        return self._read(queries.failures, where, limit)

    def groups(self, limit: int, after: str | None, paused: bool = False) -> list[models.GroupRow]:
        return self._read(queries.groups, limit, after, paused)

    def explain_input(self, job_id: int | None, group: str | None) -> models.ExplainInput:
        return self._read(queries.explain_input, job_id, group)

    def stats(self) -> models.StatsRow:
        return self._read(queries.stats)

    def count_unblocked(self) -> int:
        return self._read(queries.count_unblocked)

    def next_due(self, elapsed: int = 0) -> models.NextDue:
        return self._read(claim.next_due, elapsed)

    def _read(self, operation: Callable[[StoreState, QueueState, *Ts], T], *args: *Ts) -> T:
        return self._connection.run(lambda store: operation(store, store.queue(self.name), *args))

    def _write(self, operation: Callable[[StoreState, QueueState, *Ts], T], *args: *Ts) -> T:
        """Run an operation that modifies the store directly, and so can only fail before its first change."""
        return self._connection.run(lambda store: operation(store, self._open_for_write(store), *args))

    def _stage(self, operation: Callable[[WriteSet, QueueState, *Ts], T], *args: *Ts) -> T:
        """Run an operation that stages its changes, and so can be part of a transaction."""
        return self._connection.stage(lambda writes: operation(writes, self._open_for_write(writes.store), *args))

    def _open_for_write(self, store: StoreState) -> QueueState:
        queue = store.queue(self.name, create=True)
        if self._unsaved_options:
            options.declare(store, queue, self._unsaved_options)
            self._unsaved_options.clear()
        return queue
