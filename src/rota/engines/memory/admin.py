"""Changes that people make to the jobs and to the line (L7, L9, Q10)."""

from __future__ import annotations

from typing import Any

from rota.core import rules
from rota.core.models import JobFilter
from rota.engines.memory.jobs import Job
from rota.engines.memory.limits import adapt, check_known
from rota.engines.memory.line import Line
from rota.engines.memory.queries import find
from rota.engines.memory.undoing import Refused


def cancel(line: Line, now: int, job_id: int) -> bool:
    """Delete a pending or processing job."""
    if line.locked:
        line.check_unlocked([job_id])
    job = line.jobs.get(job_id)
    if job is not None:
        delete(line, now, job)
    return job is not None


def delete(line: Line, now: int, job: Job) -> None:
    """Delete a live job and free its key."""
    line.leave(job, now)
    line.keys.free(job)
    if job.batch is not None:
        job.batch.leave(line, job.id)


def purge(line: Line, now: int, selected: JobFilter) -> int:
    """Delete the selected jobs, also running ones."""
    ids = find(line, now, selected, len(line.jobs) + len(line.ended), None)
    if line.locked:
        line.check_unlocked(ids)
    for number in ids:
        if number in line.jobs:
            delete(line, now, line.jobs[number])
        else:
            line.forget(number)
    return len(ids)


def run_now(line: Line, now: int, job_id: int) -> bool:
    """Make a job ready that is delayed or backs off."""
    job = line.jobs.get(job_id)
    if job is None or not job.is_waiting_for_time(now) or rules.is_expired(job.expires_at, now):
        return False
    if line.locked:
        line.check_unlocked([job_id])
    line.take_out(job)
    job.note(line.undo)
    job.run_at, job.parked_until = now, None
    line.place(job, now)
    return True


def pause(line: Line, now: int, group: str | None, reason: str | None, until: int | None) -> bool:
    """Hand out no more jobs of a group or of the queue."""
    return line.pause(group, reason, until, now)


def resume(line: Line, now: int, group: str | None) -> bool:
    """End a suspension."""
    present = line.suspension(group, now)
    if group in line.suspensions:
        line.undo.note_item(line.suspensions, group)
        del line.suspensions[group]
        if group is not None and group in line.groups:
            line.arrange(line.groups[group], now)
    return present is not None


def configure(line: Line, now: int, changes: dict[str, Any]) -> None:
    """Change options of the line. ``None`` means the default."""
    stored = {name: value for name, value in (line.stored | changes).items() if value is not None}
    store_options(line, now, stored)


def join(line: Line, now: int, options: dict[str, Any], lines: dict[str, Line]) -> None:
    """Store the options that a handle names (L9), and the queue itself if it is new."""
    line = lines.get(line.name, line)
    try:
        stored = rules.merge_options(line.name, line.stored, options)
    except ValueError as error:
        raise Refused(error) from None
    store_options(line, now, stored)
    line.undo.note_item(lines, line.name)
    lines[line.name] = line


def store_options(line: Line, now: int, stored: dict[str, Any]) -> None:
    """Replace the options that were named."""
    if stored == line.stored:
        return
    try:
        rules.resolve_options(stored)
    except ValueError as error:
        raise Refused(error) from None
    check_known(line, stored)
    refusal = rules.find_refusal(line.name, line.stored, stored)
    if refusal is not None and line.jobs:
        raise Refused(refusal)
    line.undo.note(line.apply_options, line.stored)
    line.apply_options(stored)
    adapt(line, now)
    line.rebuild(now)
