"""Offline dump and load."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import fields
from typing import Any

from rota.engines.memory import batches
from rota.engines.memory.connection import Connection
from rota.engines.memory.models import Batch, Job, KeyHolder, LastClaim
from rota.engines.memory.state import QueueState, StoreState
from rota.model import deferred, rules
from rota.model.checkpoints import STARTED
from rota.model.dump import (
    DumpedBatch,
    DumpedCheckpoint,
    DumpedJob,
    DumpedKey,
    DumpedPause,
    DumpedRate,
    DumpKind,
    GroupClaim,
    record_size,
)
from rota.model.rows import CheckpointRow, JobOptions, convert


class MemoryDump:
    """The in-memory `DumpEngine`."""

    def __init__(self, connection: Connection) -> None:
        self._run = connection.run
        self._database = connection.database

    def dump(self, kind: DumpKind, after: Any, limit: int) -> tuple[list[Any], Any]:
        # The cursor carries a snapshot, so that each page does not rescan the store.
        records, start = after or (self._run(lambda store: list(_DUMPERS[kind](store))), 0)
        page, _ = rules.take_page(records[start : start + limit], record_size)
        end = start + len(page)
        return page, (records, end) if end < len(records) else None

    def load(self, kind: DumpKind, records: Sequence[Any]) -> None:
        def load_all(store: StoreState) -> None:
            for record in records:
                _LOADERS[kind](store, record)

        self._run(load_all)

    def last_id(self) -> int:
        return self._run(lambda store: store.last_id)

    def set_last_id(self, last_id: int) -> None:
        def update(store: StoreState) -> None:
            store.last_id = max(store.last_id, last_id)

        self._run(update)

    def is_incomplete(self) -> bool:
        return self._run(lambda store: store.is_incomplete)

    def set_incomplete(self, incomplete: bool) -> None:
        def update(store: StoreState) -> None:
            store.is_incomplete = incomplete

        self._run(update)

    def clear(self) -> None:
        def replace(store: StoreState) -> None:
            self._database.state = StoreState(last_id=store.last_id, is_incomplete=store.is_incomplete)

        self._run(replace)


def _dump_jobs(store: StoreState) -> Iterator[DumpedJob]:
    for queue in store.queues_in_use():
        for _, job in sorted(queue.jobs.items()):
            yield DumpedJob(queue.name, job.to_row(), job.key_until, job.parked_until, _group_claims(queue, job))


def _group_claims(queue: QueueState, job: Job) -> list[GroupClaim]:
    group = queue.group_of(job)
    if group is None or group.next_job is not job:
        return []
    claims = [
        GroupClaim(claim.token, claim.at, 0 if queue.options.transport else priority)
        for priority, claim in group.last_claims.items()
    ]
    return sorted(claims, reverse=True)


def _load_job(store: StoreState, dumped: DumpedJob) -> None:
    row = dumped.row._asdict()
    job = Job(
        options=convert(dumped.row, JobOptions),
        key_until=dumped.key_until,
        parked_until=dumped.parked_until,
        **{field.name: row[field.name] for field in fields(Job) if field.name in row},
    )
    queue = store.queue(dumped.queue, create=True)
    queue.insert(job)
    if group := queue.group_of(job):
        for token, at, priority in dumped.group_claims:
            group.last_claims[group.priority if queue.options.transport else priority] = LastClaim(at, token)
        queue.update_head(group)


def _dump_checkpoints(store: StoreState) -> Iterator[DumpedCheckpoint]:
    for queue in store.queues.values():
        for checkpoints in queue.checkpoints.values():
            yield from (DumpedCheckpoint(queue.name, *row) for row in checkpoints.values())


def _load_checkpoint(store: StoreState, dumped: DumpedCheckpoint) -> None:
    queue = store.queue(dumped.queue, create=True)
    queue.put_checkpoint(CheckpointRow(*dumped[1:]))
    if dumped.name == STARTED and dumped.job_id in queue.jobs:
        queue.reindex(queue.jobs[dumped.job_id])


def _dump_keys(store: StoreState) -> Iterator[DumpedKey]:
    for queue in store.queues.values():
        for key, holder in queue.unique_keys.items():
            if _is_live(queue, holder.job_id) or holder.is_retained(store.now):
                yield DumpedKey(queue.name, key, *holder)


def _load_key(store: StoreState, dumped: DumpedKey) -> None:
    queue = store.queue(dumped.queue, create=True)
    queue.unique_keys[dumped.unique_key] = KeyHolder(dumped.job, dumped.until, dumped.name, dumped.group)
    if not _is_live(queue, dumped.job):
        queue.key_retention.push(dumped.unique_key, dumped.until or store.now)


def _is_live(queue: QueueState, job_id: int) -> bool:
    return job_id in queue.jobs and queue.jobs[job_id].finished_at is None


def _dump_rates(store: StoreState) -> list[DumpedRate]:
    rates = [DumpedRate("", name, limit.full_at) for name, limit in store.limits.items()]
    for queue in store.queues.values():
        rates.append(DumpedRate(queue.name, "", queue.own_limit.full_at))
        rates += [DumpedRate(queue.name, group, queue.group_full_at.get(group, 0)) for group in queue.group_full_at]
    return [rate for rate in rates if rate.full_at > store.now - rules.MAX_LATENESS]


def _load_rate(store: StoreState, dumped: DumpedRate) -> None:
    if not dumped.queue:
        limit = store.limits[dumped.name]
        limit.full_at, limit.debt = dumped.full_at, max(dumped.full_at - store.now, 0)
        return
    queue = store.queue(dumped.queue, create=True)
    if dumped.name:
        queue.group_full_at.push(dumped.name, dumped.full_at)
        queue.refresh(dumped.name)
    else:
        queue.own_limit.full_at = dumped.full_at


def _dump_batches(store: StoreState) -> Iterator[DumpedBatch]:
    for batch in store.batches.values():
        yield convert(batch, DumpedBatch, callback=batch.callback and deferred.encode(batch.callback))


def _load_batch(store: StoreState, dumped: DumpedBatch) -> None:
    batches.insert(store, convert(dumped, Batch, callback=dumped.callback and deferred.decode(dumped.callback)))


def _dump_pauses(store: StoreState) -> Iterator[DumpedPause]:
    for queue in store.queues_in_use():
        for group, pause in queue.pauses.items():
            yield DumpedPause(queue.name, group or "", *pause)


def _load_pause(store: StoreState, dumped: DumpedPause) -> None:
    store.queue(dumped.queue, create=True).pause(dumped.group or None, dumped.reason, dumped.until, dumped.since)


_DUMPERS: dict[DumpKind, Callable[[StoreState], Iterable[Any]]] = {
    "job": _dump_jobs,
    "checkpoint": _dump_checkpoints,
    "key": _dump_keys,
    "rate": _dump_rates,
    "batch": _dump_batches,
    "audit": lambda store: store.audit_log,
    "pause": _dump_pauses,
}
_LOADERS: dict[DumpKind, Callable[[StoreState, Any], None]] = {
    "job": _load_job,
    "checkpoint": _load_checkpoint,
    "key": _load_key,
    "rate": _load_rate,
    "batch": _load_batch,
    "audit": lambda store, entry: store.audit_log.append(entry),
    "pause": _load_pause,
}
