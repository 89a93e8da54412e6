"""The end of jobs: dead letters, done jobs, the sweep, and the way back (L6, Q12, D)."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest

from rota.core import rules
from rota.core.models import Position, Reason, RedriveRow, State
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite import batches, keys, limits
from rota.engines.sqlite.enqueue import StoredJob, store
from rota.engines.sqlite.lines import PAUSE_GROUP, Handle, Line, is_paused, take_number
from rota.engines.sqlite.options import find_line, open_line
from rota.engines.sqlite.places import COLUMNS, Job, refresh

# Columns that live and ended jobs share.
_SHARED = """id, queue, priority, run_at, enqueued_at, expires_at, attempts, releases, visibility, max_attempts,
    backoff, keep_done, keep_dead, batch, name, key_until, headers, failures, progress,
    payload"""

# Dead jobs that hold back the callback of a batch are kept.
KEEP_DEAD = """iif(EXISTS (SELECT 1 FROM rota_batches AS b
    WHERE b.id = batch AND waits_for = 'done' AND finished_at IS NULL), NULL, keep_dead)"""
KEEP = Statement(
    f"""INSERT INTO rota_ended_jobs
        (state, finished_at, kept_until, reason, last_error, result, cause, group_name, key, {_SHARED})
    SELECT ?1, ?2, ?2 + iif(?1 = 'done', keep_done, {KEEP_DEAD}), ?3, coalesce(last_error, ?3), ?4, ?6,
        (SELECT name FROM rota_groups WHERE id = group_number),
        iif(key_until IS NULL AND claimed_at IS NOT NULL, NULL, key), {_SHARED}
    FROM rota_jobs WHERE id = ?5""",
    False,
)
LAST_ERROR = Statement("SELECT last_error FROM rota_jobs WHERE id = ?")
DROP = Statement("DELETE FROM rota_jobs WHERE id = ?", False)


def bury(now: int, line: Line, job: Job, reason: Reason) -> Steps[None]:
    """Make a job a dead letter (D1)."""
    if line.options.on_dead == "pause" and job.group_number is not None and reason != rules.EXPIRED:
        yield PAUSE_GROUP, (now, None, f"job {job.id} died: {reason}", job.group_number)
    yield from end(now, line, job, "dead", reason=reason)


def end(
    now: int, line: Line, job: Job, state: State | None, *, reason: Reason | None = None, result: str | None = None
) -> Steps[None]:
    """Take a job out of the line. Keep it in this state, or delete it."""
    if state is not None:
        cause = None
        if reason is not None:
            ((error,),) = yield LAST_ERROR, (job.id,)
            cause = rules.find_cause(error or reason)
        yield KEEP, (state, now, reason, result, job.id, cause)
    yield DROP, (job.id,)
    if job.group_number is not None:
        yield from refresh(now, line, job.group_number)
    if job.batch is not None:
        yield from batches.callback_if_ended(now, job.batch)


# -- The sweep ---------------------------------------------------------------------------------------------------------

EXPIRED = Statement(
    f"""SELECT {COLUMNS} FROM rota_jobs WHERE expires_at IS NOT NULL AND queue = ? AND expires_at <= ?
    ORDER BY expires_at LIMIT {rules.CLEANUP_LIMIT}"""
)
FORGET_ENDED = Statement(
    f"""DELETE FROM rota_ended_jobs WHERE id IN (SELECT id FROM rota_ended_jobs
        WHERE kept_until IS NOT NULL AND queue = ? AND kept_until <= ? LIMIT {rules.CLEANUP_LIMIT})""",
    False,
)


def bury_expired(now: int, handle: Handle) -> Steps[int]:
    """Bury one round of expired jobs, and return how many there were."""
    line = yield from open_line(now, handle)
    rows = yield EXPIRED, (line.queue, now)
    for row in rows:
        yield from bury(now, line, Job._make(row), rules.EXPIRED)
    return len(rows)


def forget_ended(now: int, handle: Handle) -> Steps[int]:
    """Delete one round of jobs that are no longer kept, and return how many there were."""
    line = yield from open_line(now, handle)
    if line.group_rate is not None:
        yield limits.FORGET_STARTS, (line.queue, now - rules.MAX_LATENESS)
    forgotten: int = yield FORGET_ENDED, (line.queue, now)
    return forgotten


def forget_keys(now: int, handle: Handle, after: str) -> Steps[tuple[int, str]]:
    """Forget one round of free keys; see ``keys.forget_free``."""
    line = yield from open_line(now, handle)
    return (yield from keys.forget_free(now, line, after))


# -- The way back (D3) -------------------------------------------------------------------------------------------------

DEAD = Statement(
    f"""SELECT group_name, releases, last_error, failures, batch, {", ".join(StoredJob._fields)}
    FROM rota_ended_jobs WHERE id = ? AND queue = ? AND state = 'dead'"""
)
FORGET = Statement("DELETE FROM rota_ended_jobs WHERE id = ?", False)
RESTORE = Statement("UPDATE rota_jobs SET releases = ?, last_error = ?, failures = ?, batch = ? WHERE id = ?", False)
IS_PAUSED = Statement(f"SELECT {is_paused('?')} FROM rota_groups WHERE queue = ? AND name = ?")


def redrive(
    now: int, handle: Handle, ids: Sequence[int], position: Position, times: Sequence[int] = ()
) -> Steps[list[RedriveRow]]:
    """Make dead jobs pending again, lowest id first."""
    line = yield from open_line(now, handle)
    redriven = []
    for old_id, run_at in zip_longest(ids, times, fillvalue=now):
        for group, releases, last_error, failures, batch, *fields in (yield DEAD, (old_id, line.queue)):
            job = StoredJob._make(fields)
            row = yield from _foresee(now, line, old_id, group, job.key)
            yield FORGET, (old_id,)
            job = job._replace(
                id=(yield from take_number()) if position == "tail" else old_id,
                run_at=run_at,
                expires_at=None,
                key=None if row.key_taken else job.key,
            )
            if job.key is not None:
                yield keys.TAKE, (line.queue, job.key, job.id, job.key_until)
            yield from store(now, line, job, group, late=True)
            yield RESTORE, (releases, last_error, failures, batch, job.id)
            redriven.append(row._replace(id=job.id))
    return redriven


PLAN = Statement("UPDATE rota_ended_jobs SET run_at = ? WHERE id = ? AND queue = ? AND state = 'dead'", False)


def plan(now: int, handle: Handle, job_id: int, run_at: int) -> Steps[None]:
    """Note when a dead job is to become ready."""
    line = yield from open_line(now, handle)
    yield PLAN, (run_at, job_id, line.queue)


KEY = Statement("SELECT group_name, key FROM rota_ended_jobs WHERE id = ? AND queue = ? AND state = 'dead'")


def foresee(now: int, handle: Handle, ids: Sequence[int]) -> Steps[list[RedriveRow]]:
    """Return what ``redrive`` would return if each job was the only one."""
    line = yield from find_line(handle)
    rows: list[RedriveRow] = []
    if line is not None:
        for id in ids:
            for group, key in (yield KEY, (id, line.queue)):
                rows.append((yield from _foresee(now, line, id, group, key)))
    return rows


def _foresee(now: int, line: Line, id: int, group: str | None, key: str | None) -> Steps[RedriveRow]:
    paused = yield IS_PAUSED, (now, line.queue, group)
    taken = None if key is None else (yield from keys.find_taken(now, line, key))
    return RedriveRow(id, id, group, bool(paused and paused[0][0]), key, taken is not None and taken[0] != id)
