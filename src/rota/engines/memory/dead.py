"""Dead letters and everything else that has ended (Q12, D3)."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest

from rota.core import rules
from rota.core.models import Position, RedriveRow
from rota.engines.memory.line import Line


def sweep(line: Line, now: int) -> int:
    """Bury expired jobs and delete what is no longer kept, at most 1,000 of each, and return how many were buried."""
    expired = [job for job in line.expired.values() if job.id not in line.locked][: rules.CLEANUP_LIMIT]
    for job in expired:
        line.bury(job, rules.EXPIRED, now)
    for _ in range(rules.CLEANUP_LIMIT):
        first = line.kept.first()
        if first is None or first[0] >= now:
            break
        number = line.kept.pop()[1]
        ended = line.ended.get(number)
        until = None if ended is None else ended.kept_until()
        if until is not None and until <= now:
            line.forget(number)
    line.keys.clean(now, rules.CLEANUP_LIMIT)
    return len(expired)


def redrive(
    line: Line, now: int, ids: Sequence[int], position: Position, times: Sequence[int] = ()
) -> list[RedriveRow]:
    """Make dead jobs pending again, the lowest id first."""
    dead = [(number, run_at) for number, run_at in zip_longest(ids, times, fillvalue=now) if is_dead(line, number)]
    keys = [line.ended[number].job.key for number, _ in dead]
    for key in keys:
        if key is not None and key in line.keys.reserved:
            raise line.busy(f"key {key!r}")
    return [revive(line, now, number, position, run_at) for number, run_at in dead]


def plan(line: Line, now: int, job_id: int, run_at: int) -> None:
    """Note when a dead job is to become ready."""
    if is_dead(line, job_id):
        job = line.ended[job_id].job
        job.note(line.undo)
        job.run_at = run_at


def foresee(line: Line, now: int, ids: Sequence[int]) -> list[RedriveRow]:
    """Return what ``redrive`` would return if each job was the only one."""
    return [describe(line, now, number) for number in ids if is_dead(line, number)]


def is_dead(line: Line, number: int) -> bool:
    return number in line.ended and line.ended[number].state == "dead"


def describe(line: Line, now: int, number: int) -> RedriveRow:
    """Return what happens to a dead job when it is redriven at its old place."""
    job = line.ended[number].job
    group = None if job.group is None else job.group.name
    is_taken = job.key is not None and line.keys.holder(job.key, now) not in (None, number)
    return RedriveRow(
        number, number, group, group is not None and line.suspension(group, now) is not None, job.key, is_taken
    )


def revive(line: Line, now: int, old_id: int, position: Position, run_at: int) -> RedriveRow:
    """Make one dead job pending again."""
    job, row = line.ended[old_id].job, describe(line, now, old_id)
    line.undo.note_item(line.ended, old_id)
    job.note(line.undo)
    del line.ended[old_id]
    if position == "tail":
        job.id = next(line.numbers)
    if row.key_taken:
        job.key = None
    job.attempts, job.run_at, job.expires_at = 0, run_at, None
    job.progress = None
    line.undo.note_item(line.jobs, job.id)
    line.arrive(job, row.group, now)
    if job.batch is not None:
        job.batch.revive(line, old_id, job.id)
    line.keys.take(job, now)
    return row._replace(id=job.id)
