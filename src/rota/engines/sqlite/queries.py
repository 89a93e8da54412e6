"""What people and workers see of a queue (Q14)."""

from __future__ import annotations

from typing import Any

from rota.core import explain, rules
from rota.core.models import ExplainInput, GroupRow, JobRow, NextDue, Pause, QueueOptions, StatsRow
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite import limits
from rota.engines.sqlite.claim import Look, clean, find_front, look, look_only
from rota.engines.sqlite.finding import GET_LIVE, IS_PENDING, LIVE_FIELDS, read_job
from rota.engines.sqlite.lines import Handle, Line, is_paused
from rota.engines.sqlite.options import find_line
from rota.engines.sqlite.places import BESIDE, DELAYED, READY

FRONT = Statement(
    f"""SELECT {LIVE_FIELDS} FROM rota_jobs WHERE turn IS NOT NULL AND queue = ?
    ORDER BY priority DESC, place, turn LIMIT ?"""
)


def peek(now: int, handle: Handle, n: int) -> Steps[list[JobRow] | None]:
    """Return the front of the line, or ``None`` if it can be seen only after cleaning."""
    found = yield from look_only(now, handle)
    if found is None or found.is_paused:
        return []
    # Groups that wait for their rate may stand in the line until a claim finds them.
    is_exact = not found.is_dirty and found.line.group_rate is None
    return (yield from _find_front(now, found, n)) if is_exact else None


def _find_front(now: int, found: Look, n: int) -> Steps[list[JobRow]]:
    rows: list[Any] = []
    n = rules.count_room((yield from limits.rows(now, found.line)), now, n)
    if found.line.transport:
        for id, *_ in (yield from find_front(found, n)):
            rows += yield GET_LIVE, (id, found.line.queue)
    else:
        rows = yield FRONT, (found.line.queue, n)
    return [JobRow._make(row) for row in rows]


SAVEPOINT = Statement("SAVEPOINT rota_peek", False)
ROLL_BACK = Statement("ROLLBACK TO rota_peek", False)
RELEASE = Statement("RELEASE rota_peek", False)


def peek_behind(now: int, handle: Handle, n: int) -> Steps[list[JobRow]]:
    """Return the front of the line as it would be after one round of cleaning."""
    yield SAVEPOINT, ()
    found = yield from look(now, handle, None)
    yield from clean(now, found.line)
    is_exact = False
    while not is_exact:
        found = yield from look(now, handle, None)
        front = yield from find_front(found, n)
        group_starts = yield from limits.find_starts(found.line, [row[1] for row in front])
        is_exact = not (yield from limits.hold_back(now, found.line, front, group_starts))
    rows = yield from _find_front(now, found, n)
    yield ROLL_BACK, ()
    yield RELEASE, ()
    return rows


# -- Groups ------------------------------------------------------------------------------------------------------------

_SUSPENSION = "paused_at, paused_until, suspension_reason"
GROUPS = Statement(
    f"""SELECT id, name, last_at, last_job, {_SUSPENSION} FROM rota_groups AS g WHERE queue = ?1 AND name > ?2
        AND (EXISTS (SELECT 1 FROM rota_jobs WHERE group_number = g.id)
            OR {is_paused("?3")})
    ORDER BY name LIMIT ?4"""
)
# With the other index, SQLite would read all groups.
PAUSED_GROUPS = Statement(
    f"""SELECT id, name, last_at, last_job, {_SUSPENSION} FROM rota_groups INDEXED BY rota_groups_paused
    WHERE queue = ?1 AND name > ?2 AND {is_paused("?3")} ORDER BY name LIMIT ?4"""
)
COUNT_GROUP = Statement(
    f"""SELECT count(*), max(priority), min(enqueued_at) FROM
        (SELECT priority, enqueued_at FROM rota_jobs WHERE group_number = ? LIMIT {rules.GROUP_COUNT_LIMIT})"""
)
_RUNS = "running AND token IS NOT NULL AND valid_until"
# Where one job of a group may run, it is the one that was claimed last.
COUNT_RUNNING = Statement(
    f"""SELECT count(*) FROM (
        SELECT * FROM (SELECT {_RUNS} >= ?2 AS runs FROM rota_jobs WHERE group_number = ?1 AND stage = {BESIDE}
            LIMIT {rules.GROUP_COUNT_LIMIT})
        UNION ALL SELECT {_RUNS} >= ?2 FROM rota_jobs WHERE id = ?3 AND stage = {READY}) WHERE runs"""
)


def groups(now: int, handle: Handle, limit: int, after: str | None, paused: bool = False) -> Steps[list[GroupRow]]:
    """Return the groups with a name above ``after``, ordered by name."""
    line = yield from find_line(handle)
    found: list[GroupRow] = []
    if line is None:
        return found
    rows = yield PAUSED_GROUPS if paused else GROUPS, (line.queue, after or "", now, limit)
    for number, name, last_at, last_job, *suspension in rows:
        ((count, priority, oldest_at),) = yield COUNT_GROUP, (number,)
        ((running,),) = yield COUNT_RUNNING, (number, now, last_job)
        starts_at = yield from limits.group_start(now, line, name)
        held_back = explain.explain_group_limits(line.options, running, starts_at)
        row = GroupRow(
            name, count, running, priority or 0, oldest_at, last_at, read_suspension(now, *suspension), held_back
        )
        found.append(row)
    return found


def read_suspension(now: int, since: int | None, until: int | None, reason: str | None) -> Pause | None:
    if since is None or (until is not None and until <= now):
        return None
    return Pause(since, until, reason)


# -- One job or group --------------------------------------------------------------------------------------------------

QUEUE_SUSPENSION = Statement(f"SELECT {_SUSPENSION} FROM rota_queues WHERE id = ?")
GROUP_SUSPENSION = Statement(f"SELECT {_SUSPENSION} FROM rota_groups WHERE queue = ? AND name = ?")
_GROUP = "rota_groups WHERE queue = ?1 AND name = ?2"


def _jobs_of_group(stage: int) -> str:
    """Return SQL for the first jobs of a group in a stage. Without the limit, a look could read the whole group."""
    return f"""SELECT id, priority, run_at FROM (SELECT id, priority, run_at, running, valid_until, expires_at
            FROM rota_jobs WHERE group_number = (SELECT id FROM {_GROUP}) AND stage = {stage}
            ORDER BY group_rank, group_time, id LIMIT {rules.CLEANUP_LIMIT})
        WHERE NOT (running AND valid_until >= ?3) AND (expires_at IS NULL OR expires_at > ?3)"""


# A parked job of a transport (T4), or else the first claimable job, or else the next one that will be ready. Jobs may
# be ready although no claim has moved them to the ready ones yet.
NEXT_OF_GROUP = Statement(
    f"""SELECT {LIVE_FIELDS} FROM rota_jobs WHERE id = coalesce(
        (SELECT id FROM rota_jobs WHERE id = (SELECT last_job FROM {_GROUP}) AND running AND token IS NULL
            AND valid_until >= ?3),
        (SELECT id FROM (
            SELECT * FROM ({_jobs_of_group(READY)} LIMIT 1)
            UNION ALL SELECT * FROM ({_jobs_of_group(BESIDE)})
            UNION ALL SELECT * FROM ({_jobs_of_group(DELAYED)} AND run_at <= ?3))
            ORDER BY priority DESC, run_at, id LIMIT 1),
        (SELECT id FROM rota_jobs WHERE group_number = (SELECT id FROM {_GROUP}) AND stage = {DELAYED}
            ORDER BY group_rank, group_time LIMIT 1))"""
)
RUNNING_OF_GROUP = Statement(
    f"""SELECT {LIVE_FIELDS} FROM rota_jobs WHERE id IN (
        SELECT last_job FROM {_GROUP} UNION ALL SELECT * FROM (SELECT id FROM rota_jobs
            WHERE group_number = (SELECT id FROM {_GROUP}) AND stage = {BESIDE} LIMIT {rules.CLEANUP_LIMIT}))
        AND {_RUNS} >= ?3 LIMIT ?4"""
)


def explain_input(now: int, handle: Handle, job_id: int | None, group: str | None) -> Steps[ExplainInput]:
    """Return what decides whether a job, or the next job of a group, can run."""
    line = yield from find_line(handle)
    if line is None:
        return ExplainInput(now, QueueOptions(), None, None, None, None, ())
    ((*queue_suspension,),) = yield QUEUE_SUSPENSION, (line.queue,)
    job = None if job_id is None else (yield from read_job(line, job_id))
    group = job.group if job is not None else group
    group_suspension, ahead = None, None
    running: tuple[JobRow, ...] = ()
    if group is not None:
        for row in (yield GROUP_SUSPENSION, (line.queue, group)):
            group_suspension = read_suspension(now, *row)
        for row in (yield NEXT_OF_GROUP, (line.queue, group, now)):
            ahead = JobRow._make(row)
        limit = line.options.max_running_per_group or 1
        running = tuple([JobRow._make(row) for row in (yield RUNNING_OF_GROUP, (line.queue, group, now, limit))])
    if job_id is None:
        job = ahead
    if ahead is not None and job is not None and ahead.id == job.id:
        ahead = None
    return ExplainInput(
        now,
        line.options,
        read_suspension(now, *queue_suspension),
        group_suspension,
        job,
        ahead,
        running,
        (yield from limits.rows(now, line)),
        None if group is None else (yield from limits.group_start(now, line, group)),
    )


# -- Figures -----------------------------------------------------------------------------------------------------------


def _count(*sources: str) -> str:
    limited = [f"(SELECT count(*) FROM (SELECT 1 FROM {source} LIMIT {rules.COUNT_LIMIT + 1}))" for source in sources]
    return " + ".join(limited)


_DUE = "rota_jobs WHERE valid_until IS NOT NULL AND queue = ?1"
COUNT = Statement(
    f"""SELECT
        {
        _count(
            f"rota_jobs WHERE turn IS NOT NULL AND queue = ?1 AND {IS_PENDING}",
            f"{_DUE} AND turn IS NULL AND {IS_PENDING}",
            f'''rota_groups AS g CROSS JOIN rota_jobs ON group_number = g.id
                WHERE g.queue = ?1 AND turn IS NULL AND valid_until IS NULL AND {IS_PENDING}''',
            f'''rota_jobs WHERE expires_at IS NOT NULL AND queue = ?1 AND turn IS NULL AND valid_until IS NULL
                AND group_number IS NULL AND {IS_PENDING}''',
        )
    },
        {
        _count(
            f"{_DUE} AND running AND NOT ({IS_PENDING})",
            "rota_jobs WHERE lapsed_at IS NOT NULL AND queue = ?1",
        )
    },
        {_count("rota_ended_jobs WHERE queue = ?1 AND state = 'done'")},
        {_count("rota_ended_jobs WHERE queue = ?1 AND state = 'dead'")}"""
)
_IS_READY = "run_at <= ?2 AND (expires_at IS NULL OR expires_at > ?2)"
# Jobs in the line, those that have become ready since the last claim, and those behind others of their group. Of groups
# and of the jobs in them, only some are looked at, because no index says how many are ready.
FIND_READY = Statement(
    f"""SELECT count(*), min(run_at) FROM (
        SELECT run_at FROM rota_jobs WHERE turn IS NOT NULL AND queue = ?1 AND {IS_PENDING} AND {_IS_READY}
        UNION ALL
        SELECT run_at FROM {_DUE} AND valid_until < ?2 AND stage = {DELAYED} AND {IS_PENDING} AND {_IS_READY}
        UNION ALL
        SELECT run_at FROM (SELECT run_at, expires_at
            FROM (SELECT id FROM rota_groups WHERE queue = ?1 LIMIT {rules.COUNT_LIMIT}) AS first
            CROSS JOIN rota_jobs ON group_number = first.id AND stage = {READY}
            WHERE turn IS NULL AND {IS_PENDING} LIMIT {rules.COUNT_LIMIT}) WHERE {_IS_READY}
        LIMIT {rules.COUNT_LIMIT})"""
)
# A lower bound from indexes alone, which is much faster. It also counts the few jobs that run or have just expired.
COUNT_MANY = Statement(
    f"""SELECT max(
        (SELECT count(*) FROM (SELECT 1 FROM rota_jobs WHERE turn IS NOT NULL AND queue = ?1
            LIMIT {rules.COUNT_LIMIT})),
        (SELECT count(*) FROM (SELECT 1 FROM rota_groups AS g CROSS JOIN rota_jobs ON group_number = g.id
            AND stage = {READY} WHERE g.queue = ?1 LIMIT {rules.COUNT_LIMIT})))"""
)
# If there are so many: one probe for each priority in use, and the jobs that became ready since the last claim.
OLDEST_OF_MANY = Statement(
    f"""WITH RECURSIVE priorities (priority) AS (
        SELECT (SELECT max(priority) FROM rota_jobs WHERE turn IS NOT NULL AND queue = ?1)
        UNION ALL
        SELECT (SELECT priority FROM rota_jobs WHERE turn IS NOT NULL AND queue = ?1 AND priority < p.priority
            ORDER BY priority DESC LIMIT 1)
        FROM priorities AS p WHERE p.priority IS NOT NULL)
    SELECT min(at) FROM (
        SELECT (SELECT run_at FROM rota_jobs WHERE turn IS NOT NULL AND queue = ?1 AND priority = p.priority
            AND {IS_PENDING} AND {_IS_READY} ORDER BY place, turn LIMIT 1) AS at
        FROM priorities AS p WHERE p.priority IS NOT NULL
        UNION ALL
        SELECT (SELECT run_at FROM {_DUE} AND valid_until < ?2 AND stage = {DELAYED} AND {IS_PENDING} AND {_IS_READY}
            ORDER BY valid_until LIMIT 1))"""
)


QUEUES = Statement(
    """SELECT name FROM rota_queues AS q WHERE options <> '{}' OR paused_at IS NOT NULL
        OR EXISTS (SELECT 1 FROM rota_jobs WHERE turn IS NOT NULL AND queue = q.id)
        OR EXISTS (SELECT 1 FROM rota_jobs WHERE valid_until IS NOT NULL AND queue = q.id)
        OR EXISTS (SELECT 1 FROM rota_jobs WHERE expires_at IS NOT NULL AND queue = q.id)
        OR EXISTS (SELECT 1 FROM rota_groups WHERE queue = q.id)
        OR EXISTS (SELECT 1 FROM rota_ended_jobs WHERE queue = q.id)
    ORDER BY name"""
)


def find_queues(now: int) -> Steps[list[str]]:
    """Return the names of the queues that have jobs, options or a suspension, in order."""
    return [name for (name,) in (yield QUEUES, ())]


def find_ready(now: int, line: Line) -> Steps[tuple[int, int | None]]:
    """Count the ready jobs up to the limit, and return since when the oldest of them waits (W3)."""
    ((count,),) = yield COUNT_MANY, (line.queue,)
    if count < rules.COUNT_LIMIT:
        ((count, oldest),) = yield FIND_READY, (line.queue, now)
    else:
        ((oldest,),) = yield OLDEST_OF_MANY, (line.queue, now)
    return count, oldest


def stats(now: int, handle: Handle) -> Steps[StatsRow]:
    """Count the jobs."""
    line = yield from find_line(handle)
    if line is None:
        return StatsRow(0, 0, 0, 0, 0, (), None, None, None, now)
    (counts,) = yield COUNT, (line.queue,)
    ((*suspension,),) = yield QUEUE_SUSPENSION, (line.queue,)
    ready, oldest_ready_at = yield from find_ready(now, line)
    numbers, capped = rules.cap(counts)
    return StatsRow(
        *numbers,
        ready,
        capped,
        oldest_ready_at,
        (yield from _outlook(now, handle, line, 0, (yield from _next_due(now, line)))).due_at,
        read_suspension(now, *suspension),
        now,
        (yield from limits.rows(now, line)),
    )


NEXT_CHANGE = Statement(
    "SELECT min(valid_until) + 1 FROM rota_jobs WHERE valid_until IS NOT NULL AND queue = ? AND valid_until >= ?"
)


def next_due(now: int, handle: Handle, elapsed: int = 0) -> Steps[NextDue]:
    """Return when a claim that found nothing may find a job."""
    line = yield from find_line(handle)
    if line is None:
        return NextDue(now)
    found = yield from look_only(now, handle)
    if found is not None and found.is_dirty and not found.is_paused:
        # Only a claim finds out what has changed.
        return (yield from _outlook(now, handle, line, elapsed, now + 1))
    return (yield from _outlook(now, handle, line, elapsed, (yield from _next_due(now, line))))


def _outlook(now: int, handle: Handle, line: Line, elapsed: int, due_at: int | None) -> Steps[NextDue]:
    """Return when a queue may hand out a job that could do so at ``due_at`` without its limits."""
    if not line.limits and line.group_rate is None:
        return NextDue(now, due_at)
    found = yield from look_only(now, handle)
    has_ready = found is not None and found.highest is not None and not found.is_paused
    group_starts_at = yield from limits.next_group_start(now, line)
    starts_at, ends_count = yield from limits.find_start(now, line, now - elapsed)
    return rules.next_due(now, due_at, has_ready, group_starts_at, starts_at, ends_count)


def _next_due(now: int, line: Line) -> Steps[int | None]:
    """Return the next instant after now at which a job may come into the line without any call."""
    ((*paused,),) = yield QUEUE_SUSPENSION, (line.queue,)
    suspension = read_suspension(now, *paused)
    if suspension is not None:
        return suspension.until
    ((at,),) = yield NEXT_CHANGE, (line.queue, now)
    due: int | None = at
    return due
