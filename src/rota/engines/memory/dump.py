"""The contents of a store, for another one (section M)."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from heapq import nsmallest
from itertools import chain, count
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from rota.core import rules
from rota.core.models import AuditRow, JobOptions, NewBatch, NewJob, Pause
from rota.engines.base import deferred
from rota.engines.memory import admin, limits
from rota.engines.memory.batches import Batch
from rota.engines.memory.jobs import Ended, Group, Job, row
from rota.engines.memory.keys import TakenKey
from rota.engines.memory.line import Line
from rota.engines.memory.monitoring import Watched
from rota.engines.protocol.moving import DumpedBatch, DumpedJob, DumpedKey, DumpedPause, DumpedStart, HeldJob

if TYPE_CHECKING:
    from rota.engines.memory.data import Data

# -- Reading -----------------------------------------------------------------------------------------------------------


def _read_jobs(line: Line, now: int, data: Data, above: int, last: int, limit: int) -> list[DumpedJob]:
    ids = (
        (number, one) for one in data.lines.values() for number in chain(one.jobs, one.ended) if above < number <= last
    )
    return [_moved_job(one, number) for number, one in nsmallest(limit, ids, key=itemgetter(0))]


def _moved_job(line: Line, number: int) -> DumpedJob:
    ended = line.ended.get(number)
    job = ended.job if ended else line.jobs[number]
    found = row(job, ended)
    if found.state == "processing" and job.key_until is None:
        found = found._replace(key=None)
    group = None if ended else job.group
    turns: list[tuple[int, int, int]] = []
    if group is not None and job is (group.parked or group.next()):
        last = {group.priority: (group.claimed_at, group.token)}
        claims = (group.turns or {}) | ({0: last[group.priority]} if line.transport else last)
        turns = sorted(((token, at, priority) for priority, (at, token) in claims.items() if token), reverse=True)
    is_parked = group is not None and group.parked is job
    return DumpedJob(line.name, found, job.key_until, job.parked_until if is_parked else None, turns)


def _keys(data: Data, now: int) -> Iterable[DumpedKey]:
    for line in data.lines.values():
        for key, taken in line.keys.taken.items():
            if taken.job in line.jobs or (taken.until is not None and taken.until > now):
                yield DumpedKey(line.name, key, taken.job, taken.until)


def _starts(data: Data, now: int) -> Iterable[DumpedStart]:
    since = now - rules.MAX_LATENESS
    for name, limit in data.limits.shared.items():
        if limit.full_at > since:
            yield DumpedStart("", name, limit.full_at)
    for line in data.lines.values():
        if line.own_limit.full_at > since:
            yield DumpedStart(line.name, "", line.own_limit.full_at)
        for group, full_at in line.group_starts.items():
            if full_at > since:
                yield DumpedStart(line.name, group, full_at)


def _batches(data: Data, now: int) -> Iterable[DumpedBatch]:
    for batch in data.batches.values():
        new = batch.new
        callback = None if batch.finished_at is not None else json.dumps(deferred.to_document(new.callback))
        yield DumpedBatch(
            batch.id,
            new.name,
            batch.queue,
            new.when,
            batch.enqueued_at,
            batch.finished_at,
            batch.total,
            new.queue,
            batch.callback_id,
            callback,
        )


def _suspensions(data: Data, now: int) -> Iterable[DumpedPause]:
    for line in data.lines.values():
        for group in line.suspensions:
            suspension = line.suspension(group, now)
            if suspension is not None:
                yield DumpedPause(line.name, group or "", *suspension)


def _actions(data: Data, now: int) -> Iterable[AuditRow]:
    return data.watched.actions.values()


_READERS: dict[str, Callable[[Data, int], Iterable[Any]]] = {
    "key": _keys,
    "start": _starts,
    "batch": _batches,
    "suspension": _suspensions,
    "action": _actions,
}


def _read(line: Line, now: int, data: Data, kind: str) -> list[Any]:
    return [*_READERS[kind](data, now)]


def _held_jobs(line: Line, now: int, data: Data, limit: int) -> list[HeldJob]:
    claims = [(one.name, job.claim) for one in data.lines.values() for job in one.jobs.values()]
    return [
        HeldJob(queue, claim.id, claim.worker_id, claim.claim_expires_at)
        for queue, claim in claims
        if claim is not None and not rules.is_lease_expired(claim.claim_expires_at, now)
    ][:limit]


# -- Writing -----------------------------------------------------------------------------------------------------------


def _write(line: Line, now: int, data: Data, kind: str, records: Sequence[Any], before: str | None, note: str) -> bool:
    if data.move_note != before:
        return False
    lines: dict[str, Line] = {}
    for record in records:
        name = getattr(record, "queue", None) or ""
        if name not in lines:
            lines[name] = _open_line(data, now, name) if name else line
        _WRITERS[kind](data, lines[name], now, record)
    _set_note(line, now, data, note)
    return True


def _open_line(data: Data, now: int, name: str) -> Line:
    """Return a queue, ready for changes by the present operation, which belongs to no queue."""
    admin.join(data.line(name), now, {}, data.lines)
    line = data.lines[name]
    data.undo.note(line.recover)
    while not line.latest <= now <= line.quiet_until:
        line.catch_up(now)
    return line


def _write_job(data: Data, line: Line, now: int, moved: DumpedJob) -> None:
    found = moved.row
    stamp = JobOptions(found.visibility, found.max_attempts, found.backoff, found.keep_done, found.keep_dead)
    new = NewJob(found.payload, stamp, name=found.name, priority=found.priority, key=found.key, headers=found.headers)
    job = Job(found.id, found.enqueued_at, *new)
    job.run_at, job.expires_at, job.key_until = found.run_at, found.expires_at, moved.key_until
    job.attempts, job.releases = found.attempts, found.releases
    job.last_error, job.failures, job.progress = found.last_error, found.failures, found.progress
    job.parked_until = moved.parked_until
    if found.batch is not None:
        job.batch = _find_batch(data, found.batch)
        job.is_special = True
        if found.state != "done":
            (job.batch.dead if found.finished_at else job.batch.live).add(job.id)
    if found.finished_at is not None:
        job.group = None if found.group is None else Group(found.group, found.priority)
        ended = Ended(job, found.state, found.finished_at, found.reason, found.result, found.cause)
        data.undo.note_item(line.ended, job.id)
        line.ended[job.id] = ended
        line.keep(job.id, ended)
        return
    data.undo.note_item(line.jobs, job.id)
    line.arrive(job, found.group, now)
    group = job.group
    if group is not None and moved.turns:
        (group.token, group.claimed_at, priority), *others = moved.turns
        if not line.transport:
            group.priority = priority
        group.turns = {priority: (at, token) for token, at, priority in others} or None
        line.arrange(group, now)


def _find_batch(data: Data, number: int) -> Batch:
    """Return a batch, whose record may not have arrived yet. If it never does, the batch counts as an old one."""
    if number not in data.batches:
        data.undo.note_item(data.batches, number)
        batch = data.batches[number] = Batch(
            data, number, "", 0, NewBatch("", {}, NewJob("null", rules.DEFAULT_JOB_OPTIONS))
        )
        batch.finished_at = 0
    return data.batches[number]


def _write_batch(data: Data, line: Line, now: int, moved: DumpedBatch) -> None:
    batch = _find_batch(data, moved.id)
    callback = batch.new.callback
    if moved.callback is not None:
        callback = deferred.from_document(json.loads(moved.callback))
        _open_line(data, now, moved.callback_queue)
    batch.queue, batch.enqueued_at, batch.total = moved.queue, moved.enqueued_at, moved.total
    batch.new = NewBatch(moved.callback_queue, {}, callback, moved.waits_for, moved.name)
    batch.finished_at, batch.callback_id = moved.finished_at, moved.callback_id
    batch.callback_if_ended(line)


def _write_key(data: Data, line: Line, now: int, key: DumpedKey) -> None:
    data.undo.note_item(line.keys.taken, key.key)
    line.keys.taken[key.key] = TakenKey(key.job, key.until)


def _write_start(data: Data, line: Line, now: int, start: DumpedStart) -> None:
    if start.queue and start.name:
        line.group_starts[start.name] = start.full_at
        limits.remind(line, start.name)
    else:
        (line.own_limit if start.queue else data.limits.shared[start.name]).full_at = start.full_at


def _write_suspension(data: Data, line: Line, now: int, moved: DumpedPause) -> None:
    group = moved.group or None
    line.pause(group, moved.reason, moved.until, now)
    line.suspensions[group] = Pause(moved.since, moved.until, moved.reason)


def _write_action(data: Data, line: Line, now: int, action: AuditRow) -> None:
    data.undo.note_item(data.watched.actions, action.id)
    data.watched.actions[action.id] = action


_WRITERS: dict[str, Callable[[Data, Line, int, Any], None]] = {
    "job": _write_job,
    "key": _write_key,
    "start": _write_start,
    "batch": _write_batch,
    "suspension": _write_suspension,
    "action": _write_action,
}

# -- The engine --------------------------------------------------------------------------------------------------------


def _set_note(line: Line, now: int, data: Data, text: str | None) -> None:
    data.undo.note(setattr, data, "move_note", data.move_note)
    data.move_note = text


def _start_above(line: Line, now: int, data: Data, number: int) -> None:
    data.numbers = count(max(next(data.numbers), number + 1))
    for other in data.lines.values():
        other.numbers = data.numbers


def _clear(line: Line, now: int, data: Data) -> None:
    for one in data.lines.values():
        # Open handles know their line, so it stays the same object.
        Line.__init__(one, one.name, one.undo, one.numbers, one.now, one.shared)
    for content in (data.batches, data.schedules, data.limits.shared):
        content.clear()
    data.watched, data.move_note = Watched(), None


class MemoryMoving:
    """``rota.engines.protocol.DumpEngine`` in memory. A transaction that is open during a move must not enqueue jobs."""

    def __init__(self, data: Data) -> None:
        self._data = data

    def _run(self, operation: Callable[..., Any], *arguments: Any) -> Any:
        return self._data.run_for_store(operation, self._data, *arguments)

    def note(self) -> str | None:
        return self._data.move_note

    def set_note(self, text: str | None) -> None:
        self._run(_set_note, text)

    def last_number(self) -> tuple[int, str]:
        return next(self._data.numbers), ""

    def has_settled(self, mark: str) -> bool:
        return True

    def start_above(self, number: int) -> None:
        self._run(_start_above, number)

    def clear(self) -> None:
        self._run(_clear)

    def check_ids(self, partitions: Mapping[str, int], pages: Iterable[Sequence[DumpedJob]]) -> None:
        """Accept all ids, because each queue is one line."""

    def held_jobs(self, limit: int) -> list[HeldJob]:
        held: list[HeldJob] = self._run(_held_jobs, limit)
        return held

    def read(
        self, kind: str, after: Sequence[Any] | None, above: int, last: int, limit: int
    ) -> tuple[list[Any], Sequence[Any] | None]:
        if kind == "job":
            jobs: list[DumpedJob] = self._run(_read_jobs, after[0] if after else above, last, limit)
            return jobs, (jobs[-1].row.id,) if len(jobs) == limit else None
        found = self._run(_read, kind)
        return [one for one in found if kind != "batch" or above < one.id <= last], None

    def write(self, kind: str, records: Sequence[Any], before: str | None, note: str) -> bool:
        was_written: bool = self._run(_write, kind, records, before, note)
        return was_written
