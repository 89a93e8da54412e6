"""Limits and rates (section R): how many jobs may start now. Only queues that have limits come here."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from rota.core import rates, rules
from rota.core.models import Claim, LimitRow
from rota.core.rates import Rate
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite.lines import Line
from rota.engines.sqlite.places import READY, STAND


class Limit(NamedTuple):
    """A stored limit. The fields are columns."""

    id: int
    key: str
    max_running: int | None
    rate: str | None
    full_at: int

    def starts_at(self, now: int) -> int | None:
        """Return when its rate allows the next job. This may have passed."""
        if self.rate is None:
            return None
        rate = rates.parse(self.rate)
        return rules.next_start(rules.full_at(self.full_at, rate, now), rate, now)


_COLUMNS = ", ".join(Limit._fields)
FIND = Statement(f"SELECT {_COLUMNS} FROM rota_limits WHERE key IN (SELECT value FROM json_each(?)) ORDER BY key")
_RUNS = "SELECT 1 FROM rota_jobs WHERE id = job AND running AND token IS NOT NULL AND +valid_until >= ?2"
# Claims write here, and find out which jobs have ended.
FORGET_ENDED = Statement(f"DELETE FROM rota_limited_jobs WHERE limit_id = ?1 AND NOT EXISTS ({_RUNS})", False)
COUNT = Statement("SELECT count(*) FROM rota_limited_jobs WHERE limit_id = ?")
COUNT_RUNNING = Statement(f"SELECT count(*) FROM rota_limited_jobs WHERE limit_id = ?1 AND EXISTS ({_RUNS})")
ADD_JOB = Statement("INSERT OR IGNORE INTO rota_limited_jobs (limit_id, job) VALUES (?, ?)", False)
SET_FULL_AT = Statement("UPDATE rota_limits SET full_at = ? WHERE id = ?", False)


def count_room(now: int, line: Line, n: int) -> Steps[int]:
    """Return how many jobs the limits of a queue allow, at most ``n`` (R1, R2)."""
    for limit in map(Limit._make, (yield FIND, (line.limits,))):
        if limit.rate is not None:
            rate = rates.parse(limit.rate)
            n = min(n, rules.count_starts(limit.full_at, rate, now))
            if limit.full_at > now + rate.burst * rate.gap:
                # The clock went back. The wait begins now.
                yield SET_FULL_AT, (rules.full_at(limit.full_at, rate, now), limit.id)
        if limit.max_running is not None and n > 0:
            yield FORGET_ENDED, (limit.id, now)
            ((running,),) = yield COUNT, (limit.id,)
            n = min(n, limit.max_running - running)
    return max(n, 0)


def note_starts(now: int, line: Line, claims: Sequence[Claim], group_starts: Mapping[str, int]) -> Steps[None]:
    """Count jobs that were handed out. ``group_starts``: see ``find_starts``."""
    if line.limits:
        for limit in map(Limit._make, (yield FIND, (line.limits,))):
            if limit.rate is not None:
                rate = rates.parse(limit.rate)
                full_at = rules.full_at(limit.full_at, rate, now) + len(claims) * rate.gap
                yield SET_FULL_AT, (full_at, limit.id)
            if limit.max_running is not None:
                yield ADD_JOB, [(limit.id, claim.id) for claim in claims]
    group_rate = line.group_rate
    groups = [claim.group for claim in claims if claim.group is not None]
    if group_rate is not None and groups:
        starts = [rules.full_at(group_starts.get(group, 0), group_rate, now) + group_rate.gap for group in groups]
        yield NOTE_START, [(line.queue, group, full_at) for group, full_at in zip(groups, starts, strict=True)]


# -- The rate of each group --------------------------------------------------------------------------------------------

FIND_STARTS = Statement(
    "SELECT name, full_at FROM rota_group_starts WHERE queue = ? AND name IN (SELECT value FROM json_each(?))"
)
FORGET_STARTS = Statement("DELETE FROM rota_group_starts WHERE queue = ? AND full_at < ?", False)
NOTE_START = Statement("INSERT OR REPLACE INTO rota_group_starts (queue, name, full_at) VALUES (?, ?, ?)", False)


def find_starts(line: Line, groups: Iterable[str | None]) -> Steps[dict[str, int]]:
    """Return when the rate of each of these groups is free again, if it was used lately."""
    if line.group_rate is None:
        return {}
    return dict((yield FIND_STARTS, (line.queue, json.dumps([*groups], ensure_ascii=False))))


def hold_back(now: int, line: Line, front: Sequence[Any], group_starts: Mapping[str, int]) -> Steps[bool]:
    """Take groups out of the line until their rate allows the next job, and return whether there were any.

    ``front`` has rows of ``claiming.FRONT``. ``claiming.clean`` puts the groups back.
    """
    rate = line.group_rate
    if rate is None:
        return False
    starts = [(id, rules.next_start(group_starts.get(group, 0), rate, now)) for id, group, *_ in front]
    early = [(None, None, starts_at - 1, id) for id, starts_at in starts if starts_at > now]
    if early:
        yield STAND, early
    return bool(early)


# -- For people and sleeping workers -----------------------------------------------------------------------------------

NEXT_GROUP_START = Statement("SELECT min(full_at) FROM rota_group_starts WHERE queue = ? AND full_at > ?")


def group_start(now: int, line: Line, group: str) -> Steps[int | None]:
    """Return when the rate of a group allows its next job, or ``None`` for now."""
    if line.group_rate is None:
        return None
    starts = yield from find_starts(line, [group])
    starts_at = rules.next_start(starts.get(group, 0), line.group_rate, now)
    return starts_at if starts_at > now else None


def next_group_start(now: int, line: Line) -> Steps[int | None]:
    """Return the next instant at which the rate of a group allows a job again."""
    if line.group_rate is None:
        return None
    ((full_at,),) = yield NEXT_GROUP_START, (line.queue, now + (line.group_rate.burst - 1) * line.group_rate.gap)
    return None if full_at is None else rules.next_start(full_at, line.group_rate, now)


def find_start(now: int, line: Line, since: int) -> Steps[tuple[int | None, bool]]:
    """Return what ``rules.find_start`` returns, and whether a limit counts running jobs."""
    found = [Limit._make(row) for row in (yield FIND, (line.limits,))] if line.limits else []
    starts = [(limit.full_at, None if limit.rate is None else rates.parse(limit.rate)) for limit in found]
    return rules.find_start(starts, now, since), any(limit.max_running is not None for limit in found)


def rows(now: int, line: Line) -> Steps[list[LimitRow]]:
    """Return the limits of a queue, and how much of them is used."""
    return (yield from _rows(now, (yield FIND, (line.limits,)))) if line.limits else []


def _rows(now: int, found: Sequence[Any]) -> Steps[list[LimitRow]]:
    result = []
    for limit in map(Limit._make, found):
        running = 0
        if limit.max_running is not None:
            ((running,),) = yield COUNT_RUNNING, (limit.id, now)
        name = rules.limit_name(limit.key)
        result.append(LimitRow(name, limit.max_running, limit.rate, running, limit.starts_at(now)))
    return result


# -- Options -----------------------------------------------------------------------------------------------------------

DEFINE = Statement(
    """INSERT INTO rota_limits (key, max_running, rate) VALUES (?1, ?2, ?3)
    ON CONFLICT (key) DO UPDATE SET max_running = ?2, rate = ?3""",
    False,
)
ADD_RUNNING = Statement(
    """INSERT OR IGNORE INTO rota_limited_jobs (limit_id, job)
    SELECT ?1, id FROM rota_jobs WHERE valid_until IS NOT NULL AND queue = ?2 AND running AND token IS NOT NULL""",
    False,
)
LIST = Statement(f"SELECT {_COLUMNS} FROM rota_limits WHERE key >= 'shared:' AND key < 'shared;' ORDER BY key")
QUEUES = Statement(
    """SELECT id FROM rota_queues AS q
    WHERE EXISTS (SELECT 1 FROM json_each(options, '$.limits') WHERE value = ?) ORDER BY name"""
)
ADAPT_GROUPS = Statement("UPDATE rota_group_starts SET full_at = ?2 WHERE queue = ?1 AND full_at > ?2", False)
# Groups that wait for the rate that they had.
LOOK_AGAIN = Statement(
    f"""UPDATE rota_jobs SET valid_until = ?1 WHERE valid_until IS NOT NULL AND queue = ?2 AND valid_until > ?1
        AND NOT running AND turn IS NULL AND stage = {READY}""",
    False,
)
FORGET_GROUPS = Statement("DELETE FROM rota_group_starts WHERE queue = ?", False)


def define(now: int, name: str, max_running: int | None, rate: str | None) -> Steps[None]:
    """Define a shared limit, or change it."""
    key = rules.shared_limit(name)
    yield DEFINE, (key, max_running, rate)
    queues = yield QUEUES, (name,)
    yield from _adapt(now, json.dumps([key]), [queue for (queue,) in queues])


def list_shared(now: int) -> Steps[list[LimitRow]]:
    """Return the limits that queues can share, by name."""
    return (yield from _rows(now, (yield LIST, ())))


def check_known(queue: str, line: Line) -> Steps[None]:
    """Refuse options that name a limit which does not exist."""
    if line.options.limits:
        known = {rules.limit_name(key) for _, key, *_ in (yield FIND, (line.limits,))}
        if unknown := set(line.options.limits) - known:
            raise rules.unknown_limit(queue, unknown)


def follow_options(now: int, line: Line) -> Steps[None]:
    """Let new options of a queue hold for the jobs that run, and for starts in the past."""
    if line.limits:
        options = line.options
        if options.max_running is not None or options.rate is not None:
            yield DEFINE, (rules.own_limit(str(line.queue)), options.max_running, options.rate)
        yield from _adapt(now, line.limits, [line.queue])
    if line.group_rate is None:
        yield FORGET_GROUPS, (line.queue,)
    else:
        yield from follow_clock(now, line.queue, line.group_rate)
    yield LOOK_AGAIN, (now - 1, line.queue)


def follow_clock(now: int, queue: int, rate: Rate) -> Steps[bool]:
    """Let no group wait longer than its rate says, and return whether one did because the clock went back (C9)."""
    if not (yield ADAPT_GROUPS, (queue, now + rate.burst * rate.gap)):
        return False
    yield LOOK_AGAIN, (now - 1, queue)
    return True


def _adapt(now: int, keys: str, queues: Sequence[int]) -> Steps[None]:
    for limit in map(Limit._make, (yield FIND, (keys,))):
        if limit.rate is not None:
            yield SET_FULL_AT, (rules.full_at(limit.full_at, rates.parse(limit.rate), now), limit.id)
        if limit.max_running is not None and queues:
            yield ADD_RUNNING, [(limit.id, queue) for queue in queues]
