"""`QueueEngine` and `BatchEngine` for SQLite. Each method runs an operation from a sibling module."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, TypeVar, TypeVarTuple

from rota.core import models
from rota.core.bulk import bulk_step
from rota.engines.sqlite import (
    admin,
    batches,
    checkpoints,
    claim,
    enqueue,
    limits,
    pauses,
    queries,
    search,
    settle,
    unique_keys,
)
from rota.engines.sqlite.database import Database, Executor, read_only, write_in_chunks
from rota.engines.sqlite.options import QueueHandle, configure, read_queue
from rota.engines.sqlite.rows import StoredQueue, get_job
from rota.errors import EngineBusy

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class SqliteQueue:
    """Implements `QueueEngine`."""

    def __init__(self, executor: Executor, handle: QueueHandle) -> None:
        self.name = handle.name
        self._executor = executor
        self._handle = handle
        self._key_sweep_cursor = ""

    def bind(self, executor: Executor) -> "SqliteQueue":
        """Return this queue on another executor, such as a transaction."""
        return SqliteQueue(executor, self._handle)

    def for_worker(self) -> "SqliteQueue":
        return self

    def enqueue(self, jobs: Sequence[models.NewJob]) -> list[models.EnqueueResult]:
        return self._write(enqueue.enqueue, jobs) if jobs else []

    def enqueue_batch(self, jobs: Sequence[models.NewJob], batch: models.NewBatch) -> int:
        return self._write(batches.enqueue_batch, jobs, batch)

    def claim(self, request: models.ClaimRequest) -> models.ClaimResult:
        # Most workers lose the race for a new job. By reading first, they leave the write lock to the others.
        if request.total <= 0 or (request.only_announced and not self._read(claim.may_have_work)):
            return models.ClaimResult([])
        claims, dead_ids = self._write(claim.claim, request)
        try:
            while claims is None:
                claims, more_dead_ids = self._write(claim.claim, request)
                dead_ids += more_dead_ids
        except EngineBusy:
            # Earlier chunks are committed, and no other caller would report their dead letters.
            if not dead_ids:
                raise
        return models.ClaimResult(claims or [], tuple(dead_ids))

    def settle(
        self, settlements: Sequence[models.Settlement], skip_locked: bool = False, *, strict: bool = False
    ) -> list[bool]:
        return self._write(settle.settle, settlements, strict)

    def heartbeat(
        self, claims: Sequence[models.Claim], extend: int | None, progress: Sequence[str | None] = ()
    ) -> list[int | None]:
        return self._write(settle.heartbeat, claims, extend, progress)

    def save_checkpoint(self, claim: models.Claim, name: str, value: str) -> bool:
        return self._write(checkpoints.save, claim, name, value)

    def signal(self, job_id: int, name: str, value: str) -> bool:
        return self._write(checkpoints.signal, job_id, name, value)

    @read_only
    def checkpoints(self, job_ids: Sequence[int], prefix: str = "") -> list[models.CheckpointRow]:
        return self._read(checkpoints.load, job_ids, prefix)

    def save_output(self, rows: Sequence[models.OutputRow], skip_locked: bool = False) -> list[int]:
        self._write(checkpoints.save_output, rows)
        return []

    @read_only
    def read_output(self, job_id: int, names: Sequence[str]) -> list[str | None]:
        return self._read(checkpoints.read_output, job_id, names)

    def delete_orphans(self, job_ids: Sequence[int]) -> list[int]:
        if job_ids:
            self._write(checkpoints.delete, job_ids)
        return self._read(checkpoints.list_orphans)

    def cancel(self, job_id: int) -> bool:
        return self._write(admin.cancel, job_id)

    def spend(self, limit: str, amount: int, max_wait: int | None) -> models.Charge | None:
        return self._write(limits.spend, limit, amount, max_wait)

    def run_now(self, job_id: int) -> bool:
        return self._write(admin.run_now, job_id)

    def pause(self, group: str | None, reason: str | None, until: int | None) -> bool:
        return self._write(pauses.pause, group, reason, until)

    def resume(self, group: str | None) -> bool:
        return self._write(pauses.resume, group)

    def sweep(self) -> int:
        expired = write_in_chunks(self._executor, lambda db: admin.dead_letter_expired(db, self._handle.open(db)))
        with bulk_step("sweep", has_changes=expired > 0):
            write_in_chunks(self._executor, lambda db: admin.prune(db, self._handle.open(db)))
            # Stop at a page without free keys. The next sweep resumes from there.
            while True:
                pruned, self._key_sweep_cursor = self._write(unique_keys.prune, self._key_sweep_cursor)
                if not pruned:
                    return expired

    def redrive(
        self, ids: Sequence[int], position: models.Position, times: Sequence[int] = ()
    ) -> list[models.RedriveRow]:
        return self._write(admin.redrive, ids, position, times)

    def purge(self, where: models.JobFilter) -> int:
        # Spare jobs that arrive meanwhile, such as the callback of a batch that this purge finishes.
        max_id = self._executor.read(Database.last_id)
        total = 0
        cursor: int | None = 0
        while cursor is not None and cursor < max_id:
            with bulk_step("purge", has_changes=total > 0):
                deleted, cursor = self._write(admin.purge, where, cursor, max_id)
            total += deleted
        return total

    def configure(self, changes: dict[str, Any]) -> None:
        self._write(configure, changes)

    @read_only
    def options(self) -> models.QueueOptions:
        return self._executor.read(read_queue, self.name).options

    @read_only
    def get(self, job_id: int) -> models.JobRow | None:
        return self._read(get_job, job_id)

    @read_only
    def watch(self, job_id: int) -> models.JobRow | None:
        return self.get(job_id)  # Every settlement is announced, so there is nothing to register.

    def peek(self, n: int) -> list[models.JobRow]:
        jobs, is_exact = self._read(claim.peek, n)
        with suppress(EngineBusy):  # Behind a long transaction, settle for the approximation.
            while not is_exact:
                claimed = self._executor.write(lambda db: claim.peek_by_dry_run(db, read_queue(db, self.name), n))
                if claimed is not None:
                    return claimed
        return jobs

    @read_only
    def list_jobs(
        self, where: models.JobFilter, limit: int, after: int | None, newest_first: bool = False
    ) -> tuple[list[models.JobRow], int | None]:
        return self._read(search.list_jobs, where, limit, after, newest_first)

    @read_only
    def find_key(self, unique_key: str) -> int | None:
        holder = self._read(unique_keys.find_holder, unique_key)
        return None if holder is None else holder.id

    @read_only
    def failures(self, where: models.JobFilter, limit: int) -> list[models.ErrorGroupRow]:
        return self._read(search.failures, where, limit)

    @read_only
    def groups(self, limit: int, after: str | None, paused: bool = False) -> list[models.GroupRow]:
        return self._read(queries.list_groups, limit, after, paused)

    @read_only
    def explain_input(self, job_id: int | None, group: str | None) -> models.ExplainInput:
        return self._read(queries.explain_input, job_id, group)

    @read_only
    def stats(self) -> models.StatsRow:
        return self._read(queries.stats)

    @read_only
    def count_unblocked(self) -> int:
        return self._read(queries.count_unblocked)

    @read_only
    def next_due(self, elapsed: int = 0) -> models.NextDue:
        return self._read(queries.next_due, elapsed)

    def _write(self, operation: Callable[[Database, StoredQueue, *Ts], T], *args: *Ts) -> T:
        return self._executor.write(lambda db: operation(db, self._handle.open(db), *args))

    def _read(self, operation: Callable[[Database, StoredQueue, *Ts], T], *args: *Ts) -> T:
        return self._executor.read(lambda db: operation(db, read_queue(db, self.name), *args))


class SqliteBatches:
    """Implements `BatchEngine`."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor

    @read_only
    def get(self, batch_id: int) -> models.BatchRow | None:
        return self._executor.read(batches.get, batch_id)

    @read_only
    def find(self, name: str | None, limit: int, before: int | None) -> list[models.BatchRow]:
        return self._executor.read(batches.find, name, limit, before)

    def cancel(self, batch_id: int) -> int:
        return write_in_chunks(self._executor, admin.cancel_batch, batch_id)

    def maintain(self) -> int | None:
        next_at = self._executor.read(batches.next_maintenance)
        if next_at is not None:
            write_in_chunks(self._executor, batches.prune)
        return next_at
