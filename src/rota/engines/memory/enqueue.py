"""Stores new jobs (Q1, Q2, Q15). With ``changes``, it only prepares them for the commit of a transaction."""

from __future__ import annotations

from collections.abc import Sequence
from time import time_ns
from typing import TYPE_CHECKING

from rota.core import rules
from rota.core.clock import wall_clock
from rota.core.models import NewJob
from rota.engines.memory.changes import Changes
from rota.engines.memory.jobs import Job
from rota.engines.memory.line import Line
from rota.engines.memory.undoing import Refused
from rota.errors import DuplicateJob

if TYPE_CHECKING:
    from rota.engines.memory.queue import MemoryQueue


def enqueue(queue: MemoryQueue, new: NewJob) -> int:
    """Store a job, and return its id or minus the id of the job that has its key. This is ``MemoryQueue.enqueue``.

    For a job without a key it does the same as ``enqueue_one``, but calls few functions, as ``claiming.claim`` does.
    """
    data = queue.engine.data
    line = queue.line or queue.join()
    lock = data.lock
    if new.key is None and (new.group is not None or not line.transport) and lock.acquire(False):
        try:
            now = time_ns() // 1000 if data.now is wall_clock else data.now()
            if data.changing is None and line.latest <= now <= line.quiet_until:
                data.changing = line
                line.latest = now
                # The job is stored completely or not at all, because one assignment adds it to ``line.jobs``.
                job = Job(next(line.numbers), now, *new)
                line.arrive(job, new.group, now)
                data.changing = None
                return job.id
        finally:
            lock.release()
    # Otherwise ``wait_for`` would take this function for an operation that has the lock.
    del lock
    return data.run(line, enqueue_one, new, None)


def enqueue_one(line: Line, now: int, new: NewJob, changes: Changes | None) -> int:
    """Store any job, also in a transaction."""
    if new.group is None and line.transport:
        raise Refused(rules.missing_group(line.name))
    if new.key is not None:
        holder = find_holder(line, now, new.key, changes)
        if holder is not None:
            use_holder(line, now, new, new.key, holder, changes)
            return -holder
    job = Job(next(line.numbers), now, *new)
    if changes is None:
        store(line, now, job, new.group)
    else:
        if new.key is not None:
            changes.reserve(line, new.key, job)
        changes.add(store, line, now, job, new.group)
    return job.id


def enqueue_many(line: Line, now: int, jobs: Sequence[NewJob], changes: Changes | None) -> list[int]:
    """Store all jobs or none."""
    if changes is None and any(new.key is not None or (new.group is None and line.transport) for new in jobs):
        # One of the jobs may be refused, so all are checked first.
        planned = Changes()
        try:
            ids = [enqueue_one(line, now, new, planned) for new in jobs]
        except Refused:
            planned.cut(now, 0, 0)
            raise
        planned.make(now)
        return ids
    return [enqueue_one(line, now, new, changes) for new in jobs]


def store(line: Line, now: int, job: Job, group: str | None) -> None:
    """Add a new job to the line."""
    line.undo.steps.append((line.jobs.pop, job.id, None))
    line.arrive(job, group, now)
    if job.key is not None:
        line.keys.take(job, now)


# -- Keys that are taken -----------------------------------------------------------------------------------------------


def find_holder(line: Line, now: int, key: str, changes: Changes | None) -> int | None:
    """Return the id of the job that has the key. A transaction sees its own changes (Q15)."""
    reserved = line.keys.reserved.get(key)
    if reserved is not None:
        if reserved.owner is not changes:
            raise line.busy(f"key {key!r}")
        job, until = reserved.job, reserved.job.key_until
        is_taken = not rules.is_expired(job.expires_at, now) or (until is not None and until > now)
        return job.id if is_taken else None
    holder = line.keys.holder(key, now)
    lock = None if holder is None else line.locked.get(holder)
    if lock is None:
        return holder
    if lock.owner is not changes:
        raise line.busy(f"job {holder}")
    until = line.keys.taken[key].until
    return holder if not lock.has_ended or (until is not None and until > now) else None


def use_holder(line: Line, now: int, new: NewJob, key: str, holder: int, changes: Changes | None) -> None:
    """Do what ``on_conflict`` says, because another job has the key."""
    reserved = line.keys.reserved.get(key)
    job = line.jobs.get(holder) if reserved is None else reserved.job
    waits = job is not None and is_waiting(line, now, job)
    if job is not None and waits and changes is not None and reserved is None and holder not in line.locked:
        # No worker can claim it before this transaction ends, so its run sees what the transaction changes.
        changes.lock(line, now, job)
    if new.on_conflict == "return":
        return
    if new.on_conflict == "raise" or job is None or not waits or job.name != new.name:
        raise Refused(DuplicateJob(line.name, key, holder))
    if changes is None:
        replace(line, now, job, new)
    else:
        changes.add(replace, line, now, job, new)


def is_waiting(line: Line, now: int, job: Job) -> bool:
    """Return whether a job is pending, as its own transaction sees it."""
    lock = line.locked.get(job.id)
    claim, has_ended = (job.claim, False) if lock is None else (lock.claim, lock.has_ended)
    return claim is None and not has_ended and not rules.is_expired(job.expires_at, now)


def replace(line: Line, now: int, job: Job, new: NewJob) -> None:
    """Give a waiting job another payload and ready time."""
    line.take_out(job)
    job.note(line.undo)
    job.payload, job.run_at = new.payload, rules.ready_time(now, new.delay, new.run_at)
    line.place(job, now)
