"""Calls of people: cancel, run now, pause, resume, purge (L7, Q10, Q14)."""

from __future__ import annotations

from rota.core import rules
from rota.core.models import JobFilter, JobRow
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite import batches
from rota.engines.sqlite.dead import DROP, FORGET, end
from rota.engines.sqlite.finding import listing
from rota.engines.sqlite.lines import PAUSE_GROUP, PAUSE_QUEUE, Handle, is_paused, read_line
from rota.engines.sqlite.options import open_line
from rota.engines.sqlite.places import COLUMNS, Job, put_back, refresh

FIND = Statement(f"SELECT {COLUMNS} FROM rota_jobs WHERE id = ? AND queue = ?")
FREE_KEY = Statement(
    """DELETE FROM rota_keys WHERE queue = ?1 AND job = ?2 AND key = (SELECT key FROM rota_jobs WHERE id = ?2)""", False
)
RUN_NOW = Statement("UPDATE rota_jobs SET run_at = ? WHERE id = ?", False)


def cancel(now: int, handle: Handle, job_id: int) -> Steps[bool]:
    """Delete a pending or processing job."""
    line = yield from open_line(now, handle)
    for row in (yield FIND, (job_id, line.queue)):
        yield FREE_KEY, (line.queue, job_id)
        yield from end(now, line, Job._make(row), None)
        return True
    return False


def run_now(now: int, handle: Handle, job_id: int) -> Steps[bool]:
    """Make a waiting job ready now."""
    line = yield from open_line(now, handle)
    for row in (yield FIND, (job_id, line.queue)):
        job = Job._make(row)
        if job.token is None and job.run_at > now and not rules.is_expired(job.expires_at, now):
            yield RUN_NOW, (now, job_id)
            yield from put_back(now, line, job._replace(run_at=now))
            return True
    return False


# -- Pauses -------------------------------------------------------------------------------------------------------

_RESUME = "paused_at = NULL, paused_until = NULL, suspension_reason = NULL"
QUEUE_IS_PAUSED = Statement(f"SELECT {is_paused('?')} FROM rota_queues WHERE id = ?")
RESUME_QUEUE = Statement(f"UPDATE rota_queues SET {_RESUME} WHERE id = ?", False)

# Until its first job arrives, a paused group has a number below all ids.
ADD_GROUP = Statement(
    """INSERT OR IGNORE INTO rota_groups (id, queue, name)
    SELECT min(0, coalesce((SELECT min(id) FROM rota_groups), 0)) - 1, ?, ?""",
    False,
)
FIND_GROUP = Statement(f"SELECT id, {is_paused('?')} FROM rota_groups WHERE queue = ? AND name = ?")
RESUME_GROUP = Statement(f"UPDATE rota_groups SET {_RESUME} WHERE id = ?", False)


def pause(now: int, handle: Handle, group: str | None, reason: str | None, until: int | None) -> Steps[bool]:
    """Hand out no more jobs of a group or of the queue; return whether it was not paused."""
    line = yield from open_line(now, handle)
    if group is None:
        ((was_paused,),) = yield QUEUE_IS_PAUSED, (now, line.queue)
        yield PAUSE_QUEUE, (now, until, reason, line.queue)
        return not was_paused
    yield ADD_GROUP, (line.queue, group)
    ((number, was_paused),) = yield FIND_GROUP, (now, line.queue, group)
    yield PAUSE_GROUP, (now, until, reason, number)
    yield from refresh(now, line, number)
    return not was_paused


def prolong_suspension(now: int, handle: Handle, group: str | None, until: int, reason: str) -> Steps[None]:
    """Pause a group or the queue, unless it is paused for longer."""
    line = yield from open_line(now, handle)
    values = (until - 1, line.queue) if group is None else (until - 1, line.queue, group)
    rows = yield QUEUE_IS_PAUSED if group is None else FIND_GROUP, values
    if not (rows and rows[0][-1]):
        yield from pause(now, handle, group, reason, until)


def resume(now: int, handle: Handle, group: str | None) -> Steps[bool]:
    """End a suspension; return whether there was one."""
    line = yield from open_line(now, handle)
    if group is None:
        ((was_paused,),) = yield QUEUE_IS_PAUSED, (now, line.queue)
        yield RESUME_QUEUE, (line.queue,)
        return bool(was_paused)
    for number, was_paused in (yield FIND_GROUP, (now, line.queue, group)):
        yield RESUME_GROUP, (number,)
        yield from refresh(now, line, number)
        return bool(was_paused)
    return False


# -- Purge -------------------------------------------------------------------------------------------------------------

GROUPS_OF = Statement(
    """SELECT DISTINCT group_number FROM rota_jobs
    WHERE id IN (SELECT value FROM json_each(?)) AND group_number IS NOT NULL"""
)


def purge(now: int, handle: Handle, selected: JobFilter, last: int) -> Steps[int]:
    """Delete one round of the selected jobs up to the id ``last``, and return how many there were."""
    line = yield from open_line(now, handle)
    live: list[JobRow] = []
    ended: list[JobRow] = []
    for statement in listing(selected, only_ids=False):
        for row in (yield statement, (line.queue, -1, rules.CLEANUP_LIMIT, *selected)):
            job = JobRow._make(row)
            # As a condition of the statement, this could mislead the planner.
            if job.id <= last:
                (live if job.finished_at is None else ended).append(job)
    if ended:
        yield FORGET, [(job.id,) for job in ended]
    if live:
        groups = yield GROUPS_OF, (str([job.id for job in live]),)
        keys = [(line.queue, job.id) for job in live if job.key is not None]
        if keys:
            yield FREE_KEY, keys
        yield DROP, [(job.id,) for job in live]
        for (group,) in groups:
            yield from refresh(now, line, group)
    for batch in {job.batch for job in live + ended if job.batch is not None}:
        yield from batches.callback_if_ended(now, batch)
    return len(live) + len(ended)


# -- Batches -----------------------------------------------------------------------------------------------------------

FOLLOW_UP = Statement(
    f"""SELECT {COLUMNS} FROM rota_jobs
    WHERE token IS NULL AND id = (SELECT callback_id FROM rota_batches WHERE id = ?)"""
)
END_BATCH = Statement(
    "UPDATE rota_batches SET finished_at = ?, callback = NULL WHERE id = ? AND finished_at IS NULL", False
)
# They held back the callback, and were kept for that.
RELEASE_DEAD = Statement(
    "UPDATE rota_ended_jobs SET kept_until = finished_at + keep_dead WHERE batch = ? AND state = 'dead'", False
)
PENDING = Statement(
    f"SELECT {COLUMNS} FROM rota_jobs WHERE batch = ? AND +token IS NULL ORDER BY id LIMIT {rules.CLEANUP_LIMIT}"
)
OPTIONS = Statement("SELECT id, options FROM rota_queues WHERE id = ?")


def cancel_batch(now: int, batch: int) -> Steps[int]:
    """Cancel the callback and one round of the pending jobs of a batch, and return how many there were."""
    callback = yield FOLLOW_UP, (batch,)
    if (yield END_BATCH, (now, batch)):
        yield RELEASE_DEAD, (batch,)
    pending = yield PENDING, (batch,)
    for row in callback + pending:
        job = Job._make(row)
        ((number, options),) = yield OPTIONS, (job.queue,)
        yield FREE_KEY, (job.queue, job.id)
        yield from end(now, read_line(number, options), job, None)
    return len(pending)
