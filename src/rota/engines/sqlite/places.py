"""Which job stands in the line, and where: the rules L1 to L6, T1, T2 and T4.

SQLite has one writer, so the place of a job is decided when the job becomes the next one of its group. ``refresh`` has
the rules for a group. ``step_in`` does the same for many groups in one statement, if nothing special is to be
considered.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from typing import NamedTuple

from rota.core import rules
from rota.core.models import Claim
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite.lines import NO_LIMIT, Line, is_paused

# The parts of a group, each in order.
# BESIDE: running, in a group where several jobs may run.
# READY: may be next. In an ordered group also a job that is not due yet, because it holds up the others. Where one job
#     of a group may run, the running one stays here, so that a claim need not change the index.
BESIDE, READY, DELAYED, EXPIRED = range(4)


# SQLite overwrites a row in place if its size stays the same. Otherwise it writes the whole row again, also a long
# payload. So each row has so many spare bytes, from which the values of a turn and of a claim are taken.
SPARE = 40


def spare_bytes(number: int, more: int = 0) -> int:
    """Return how many spare bytes are left in a row that also stores a number like this one, and so many bytes more."""
    size = (number.bit_length() + 8) // 8 if number else 0
    return max(0, SPARE - more - {5: 6, 7: 8}.get(size, size))


class Job(NamedTuple):
    """What the rules need to know of a job. The fields are columns."""

    id: int
    queue: int
    priority: int
    run_at: int
    enqueued_at: int
    expires_at: int | None
    token: int | None
    group_number: int | None
    attempts: int
    max_attempts: int | None
    stage: int
    running: int
    turn: int | None
    valid_until: int | None
    batch: int | None


class Place(NamedTuple):
    """Where a job is. The fields are columns."""

    stage: int
    running: int = 0
    place: int | None = None
    turn: int | None = None
    valid_until: int | None = None
    group_rank: int | None = None
    group_time: int | None = None


COLUMNS = ", ".join(Job._fields)


def first_ready(group: str) -> str:
    """Return SQL for the first ready job of a group. If a job of the group stands in the line, it is this one."""
    return f"""(SELECT id FROM rota_jobs WHERE group_number = {group} AND stage = {READY}
        ORDER BY group_rank, group_time, id LIMIT 1)"""


def _has_room(group: str, limit: str) -> str:
    """Return SQL for whether fewer jobs of a group run than the limit allows."""
    return f"""CASE WHEN {limit} < {NO_LIMIT} THEN NOT EXISTS (SELECT 1 FROM rota_jobs AS other
        WHERE other.group_number = {group} AND other.stage = {BESIDE} LIMIT 1 OFFSET {limit} - 1) ELSE 1 END"""


GROUP = Statement(
    f"""SELECT NOT ({_has_room("rota_groups.id", "?2")}) OR ?2 = 1 AND EXISTS (SELECT 1 FROM rota_jobs
            WHERE id = last_job AND group_number = ?1 AND running),
        {is_paused("?3")}, paused_until,
        priority, last_at, last_number
    FROM rota_groups WHERE id = ?1"""
)
FIRST_TWO = Statement(
    f"""SELECT {COLUMNS} FROM rota_jobs WHERE group_number = ? AND stage = {READY} AND NOT running
    ORDER BY group_rank, group_time, id LIMIT 2"""
)
TURN = Statement("SELECT at, number FROM rota_turns WHERE group_number = ? AND priority = ?")
STAND = Statement("UPDATE rota_jobs SET place = ?, turn = ?, valid_until = ? WHERE id = ?", False)
MOVE = Statement(f"UPDATE rota_jobs SET ({', '.join(Place._fields)}) = (?, ?, ?, ?, ?, ?, ?) WHERE id = ?", False)
# The last jobs of these groups have gone (L8).
FORGET_GROUPS = Statement(
    """DELETE FROM rota_groups WHERE id IN (SELECT value FROM json_each(?)) AND paused_at IS NULL
        AND NOT EXISTS (SELECT 1 FROM rota_jobs WHERE group_number = rota_groups.id)""",
    False,
)
FORGET_TURNS = Statement(
    """DELETE FROM rota_turns WHERE group_number IN (SELECT value FROM json_each(?))
        AND NOT EXISTS (SELECT 1 FROM rota_groups WHERE id = group_number AND last_number IS NOT NULL)""",
    False,
)


def order_in_group(line: Line, priority: int, run_at: int) -> tuple[int, int]:
    """Return the order of a job within its group, before the id (L4, L5)."""
    return (0, 0) if line.ordered else (-priority, run_at)


def _until_expiry(job: Job) -> int | None:
    return None if job.expires_at is None else job.expires_at - 1


# Each change of a group puts aside at most so many expired jobs.
_MOST_EXPIRED = 10


def refresh(now: int, line: Line, group: int) -> Steps[int]:
    """Let the right job of a group stand in the line, or none.

    To be called after each single change of the group. Returns how many expired jobs it found at the front of the group
    and put aside. If there are more, the next claim goes on.
    """
    rows = yield GROUP, (group, line.limit, now)
    if not rows:
        return 0
    ((full, paused, paused_until, priority, last_at, last_number),) = rows
    for hidden in range(_MOST_EXPIRED + 1):
        jobs = [Job._make(row) for row in (yield FIRST_TWO, (group,))]
        if not jobs:
            yield from forget([group])
            return hidden
        job = jobs[0]
        if full or paused or not rules.is_expired(job.expires_at, now) or hidden == _MOST_EXPIRED:
            break
        yield MOVE, (*Place(EXPIRED), job.id)
    place = turn = valid_until = None
    if full:
        pass
    elif paused:
        valid_until = None if paused_until is None else paused_until - 1
    elif rules.is_expired(job.expires_at, now):
        valid_until = now - 1
    elif line.ordered and job.run_at > now and job.token is None:
        # The job holds up its group until it is due or has expired.
        valid_until = min(job.run_at, job.expires_at or NO_LIMIT) - 1
    elif job.turn is not None:
        # It keeps its place.
        turn, valid_until = job.turn, _until_expiry(job)
    else:
        if not line.transport and priority != job.priority:
            turns = yield TURN, (group, job.priority)
            last_at, last_number = turns[0] if turns else (None, None)
        place, turn = _turn(line, job, last_at, last_number)
        valid_until = _until_expiry(job)
    if (turn, valid_until) != (job.turn, job.valid_until):
        yield STAND, (place, turn, valid_until, job.id)
    for other in jobs[1:]:
        if other.turn is not None or other.valid_until is not None:
            yield STAND, (None, None, None, other.id)
    return hidden


def _turn(line: Line, job: Job, last_at: int | None, last_number: int | None) -> tuple[int, int]:
    """Return place and turn of a job that becomes next, after the last claim in its group (L2, T1)."""
    if line.transport:
        return (0, job.id) if last_number is None else (1, last_number)
    since = max(job.run_at, job.enqueued_at), job.id
    return since if last_at is None or last_number is None else max(since, (last_at, last_number))


def put_back(now: int, line: Line, job: Job) -> Steps[int]:
    """Put a job that does not run any more where it belongs. Returns what ``refresh`` returns."""
    if rules.is_expired(job.expires_at, now):
        where = Place(EXPIRED)
    elif job.run_at > now and job.token is None and not (line.ordered and job.group_number is not None):
        where = Place(DELAYED, valid_until=job.run_at - 1, group_rank=0, group_time=job.run_at)
    elif job.group_number is None:
        where = Place(READY, place=job.run_at, turn=job.id, valid_until=_until_expiry(job))
    else:
        rank, time = order_in_group(line, job.priority, job.run_at)
        where = Place(READY, group_rank=rank, group_time=time)
    yield MOVE, (*where, job.id)
    return 0 if job.group_number is None else (yield from refresh(now, line, job.group_number))


def forget(groups: Collection[int]) -> Steps[int]:
    """Forget groups without jobs, and return how many there were (L8)."""
    text = json.dumps([*groups])
    forgotten: int = yield FORGET_GROUPS, (text,)
    if forgotten:
        yield FORGET_TURNS, (text,)
    return forgotten


# -- Many groups at once -----------------------------------------------------------------------------------------------


def _step_in(line: str, *, many: bool) -> Statement:
    place = """max(run_at, enqueued_at, last_at),
        iif((max(run_at, enqueued_at), rota_jobs.id) > (last_at, last_number), rota_jobs.id, last_number)"""
    shortcut, more = "0", f"AND g.priority = rota_jobs.priority AND {_has_room('g.id', '?4')}"
    if line == "transport":
        # After a settlement its group has room, and priority is no order.
        place, more = "1, last_number", ""
        # SQLite looks this up once, and not for each group.
        shortcut = "NOT EXISTS (SELECT 1 FROM rota_groups WHERE paused_at IS NOT NULL)"
    chosen = f"= {first_ready('?1')}"
    if many:
        chosen = f"IN (SELECT {first_ready('chosen.value')} FROM json_each(?1) AS chosen)"
    return Statement(
        f"""UPDATE rota_jobs SET spare = zeroblob(?3),
            (place, turn) = (SELECT {place} FROM rota_groups WHERE id = group_number)
        WHERE id {chosen} AND turn IS NULL AND NOT running AND +run_at <= ?2 AND +expires_at IS NULL
            AND ({shortcut} OR (SELECT paused_at IS NULL {more} FROM rota_groups AS g WHERE g.id = group_number))""",
        False,
    )


STEP_IN, STEP_IN_MANY = _step_in("queue", many=False), _step_in("queue", many=True)
TRANSPORT_STEP_IN, TRANSPORT_STEP_IN_MANY = _step_in("transport", many=False), _step_in("transport", many=True)
# After a claim, the next job of the group goes to the back (L2). Its group is not paused.
FOLLOW = Statement(
    f"""UPDATE rota_jobs SET spare = zeroblob(?6), place = ?1, turn = ?2 WHERE id = {first_ready("?4")} AND turn IS NULL
        AND +run_at <= ?1 AND +expires_at IS NULL AND +priority = ?3 AND {_has_room("?4", "?5")}""",
    False,
)
# Groups in which no job stands in the line although one could.
LEFT_OUT = Statement(
    f"""SELECT chosen.value FROM json_each(?1) AS chosen
    CROSS JOIN rota_jobs AS j ON j.id = {first_ready("chosen.value")}
    WHERE j.turn IS NULL AND {_has_room("chosen.value", "?2")}"""
)


def step_in(now: int, line: Line, groups: Sequence[int]) -> Steps[None]:
    """Let the next jobs of these groups take their places in the line, and forget the groups without jobs."""
    many, text = len(groups) > 1, str(groups)
    values = text if many else groups[0], now, spare_bytes(groups[0])
    if line.transport:
        done = yield TRANSPORT_STEP_IN_MANY if many else TRANSPORT_STEP_IN, values
    else:
        done = yield STEP_IN_MANY if many else STEP_IN, (*values, line.limit)
    if done < len(groups):
        done += yield from forget(groups)
    if done < len(groups):
        for (group,) in (yield LEFT_OUT, (text, line.limit)):
            yield from refresh(now, line, group)


def follow(now: int, line: Line, claims: Sequence[Claim]) -> Steps[None]:
    """Let the next jobs of groups take their places after these claims, whose last value is the group."""
    spare = spare_bytes(claims[0].token)
    values = [(now, claim.token, claim.priority, claim[-1], line.limit, spare) for claim in claims]
    if (yield FOLLOW, values) < len(claims):
        for (group,) in (yield LEFT_OUT, (str([claim[-1] for claim in claims]), line.limit)):
            yield from refresh(now, line, group)


# -- Limits ------------------------------------------------------------------------------------------------------------

LET_RUN_BESIDE = Statement(
    f"""UPDATE rota_jobs SET stage = {BESIDE}
    WHERE valid_until IS NOT NULL AND queue = ? AND running AND stage = {READY} AND group_number IS NOT NULL""",
    False,
)
GROUPS_AT_WORK = Statement(
    """SELECT DISTINCT group_number FROM rota_jobs
    WHERE valid_until IS NOT NULL AND queue = ? AND running AND group_number IS NOT NULL"""
)


def change_limit(now: int, line: Line) -> Steps[None]:
    """Let the groups follow a new limit. It changes nothing for groups without running jobs."""
    if line.limit > 1:
        yield LET_RUN_BESIDE, (line.queue,)
    for (group,) in (yield GROUPS_AT_WORK, (line.queue,)):
        yield from refresh(now, line, group)
