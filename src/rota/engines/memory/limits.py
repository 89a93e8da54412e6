"""Limits and rates (section R): which jobs may start now. Only queues that have limits come here."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from rota.core import rates, rules
from rota.core.models import LimitRow
from rota.engines.memory.jobs import Group, Job
from rota.engines.memory.levels import Levels
from rota.engines.memory.undoing import Refused

if TYPE_CHECKING:
    from rota.engines.memory.line import Line

_UNKNOWN = 2**62


class Limit:
    """A limit of one queue or of several, and how much of it is used."""

    __slots__ = ("full_at", "max_running", "most", "name", "rate")

    def __init__(self, name: str | None) -> None:
        self.name = name
        self.full_at = 0
        """See ``rules.full_at``."""
        self.define(None, None)

    def define(self, max_running: int | None, rate: str | None) -> None:
        """Allow as much as these options do."""
        self.max_running = max_running
        self.rate = None if rate is None else rates.parse(rate)
        self.most = _UNKNOWN
        """No more jobs than this run under the limit. Counting them all takes longer."""


class Limits:
    """The limits that the queues of a store share."""

    __slots__ = ("lines", "shared")

    def __init__(self, lines: dict[str, Line]) -> None:
        self.lines = lines
        self.shared: dict[str, Limit] = {}

    def count_running(self, limit: Limit, line: Line, now: int) -> int:
        """Count the jobs that run under a limit of a queue."""
        lines = [line] if limit.name is None else [other for other in self.lines.values() if limit in other.limits]
        return sum(_count_running(other, now) for other in lines)


def _count_running(line: Line, now: int) -> int:
    claimed = [line.jobs[number] for number in (*line.old_claims, *line.find_new_claims())]
    return sum(
        job.claim is not None and (not rules.is_lease_expired(job.claim.claim_expires_at, now) or job.id in line.locked)
        for job in claimed
    )


def has_room(line: Line, now: int) -> bool:
    """Return whether all limits of a queue allow another job (R1, R2)."""
    for limit in line.limits:
        if limit.rate is not None:
            _adapt(limit, now)
            if not rules.count_starts(limit.full_at, limit.rate, now):
                return False
        if limit.max_running is not None and limit.most >= limit.max_running:
            limit.most = line.shared.count_running(limit, line, now)
            if limit.most >= limit.max_running:
                return False
    return True


def pop_first(line: Line, min_priority: int | None) -> Any:
    """Remove and return the first job or group of a queue with limits, if it may start, and count the start."""
    now = line.latest
    if not has_room(line, now):
        return None
    member: Job | Group | None = Levels.pop_first(line, min_priority)
    if member is None:
        return None
    for limit in line.limits:
        if limit.rate is not None:
            line.undo.note(setattr, limit, "full_at", limit.full_at)
            limit.full_at += limit.rate.gap
        limit.most += 1
    if line.group_rate is not None and isinstance(member, Group):
        _note_start(line, member.name, now)
    return member


# -- The rate of each group --------------------------------------------------------------------------------------------


def _note_start(line: Line, group: str, now: int) -> None:
    """Note when the rate of a group allows its next job."""
    rate = line.group_rate
    assert rate is not None
    line.undo.note_item(line.group_starts, group)
    line.group_starts[group] = rules.full_at(line.group_starts.get(group, 0), rate, now) + rate.gap
    remind(line, group)
    if len(line.group_starts) > line.most_group_starts:
        line.undo.note(setattr, line, "group_starts", line.group_starts)
        since = now - rules.MAX_LATENESS
        line.group_starts = {name: full_at for name, full_at in line.group_starts.items() if full_at >= since}
        line.most_group_starts = 2 * len(line.group_starts) + 1_000


def remind(line: Line, group: str) -> None:
    """Look at a group again when its rate allows its next job."""
    starts_at = next_start(line, group, line.latest)
    line.resuming.add((starts_at - 1, group))
    line.quiet_until = min(line.quiet_until, starts_at - 1)


def next_start(line: Line, group: str, now: int) -> int:
    """Return when the rate of a group allows its next job. This may have passed."""
    if line.group_rate is None or group not in line.group_starts:
        return 0
    return rules.next_start(line.group_starts[group], line.group_rate, now)


# -- For people --------------------------------------------------------------------------------------------------------


def rows(line: Line, now: int) -> list[LimitRow]:
    """Return the limits of a queue."""
    return [row(line.shared, limit, line, now) for limit in line.limits]


def row(limits: Limits, limit: Limit, line: Line, now: int) -> LimitRow:
    """Return a limit and how much of it is used."""
    rate, running = limit.rate, 0
    if limit.max_running is not None:
        running = limits.count_running(limit, line, now)
    starts_at = None if rate is None else rules.next_start(rules.full_at(limit.full_at, rate, now), rate, now)
    return LimitRow(limit.name, limit.max_running, None if rate is None else str(rate), running, starts_at)


# -- Options ---------------------------------------------------------------------------------------------------------


def define(line: Line, now: int, name: str, max_running: int | None, rate: str | None) -> None:
    """Define a shared limit, or change it."""
    shared = line.shared.shared
    if name not in shared:
        line.undo.note_item(shared, name)
        shared[name] = Limit(name)
    limit = shared[name]
    line.undo.note(limit.define, limit.max_running, None if limit.rate is None else str(limit.rate))
    limit.define(max_running, rate)
    _adapt(limit, now)


def adapt(line: Line, now: int) -> None:
    """Let starts in the past, and jobs that run already, count as the present options of a queue say."""
    for limit in line.limits:
        _adapt(limit, now)
        limit.most = _UNKNOWN
    rate = line.group_rate
    starts = {} if rate is None else {name: rules.full_at(at, rate, now) for name, at in line.group_starts.items()}
    line.undo.note(setattr, line, "group_starts", line.group_starts)
    line.group_starts = starts


def _adapt(limit: Limit, now: int) -> None:
    if limit.rate is not None:
        limit.full_at = rules.full_at(limit.full_at, limit.rate, now)


def list_shared(line: Line, now: int) -> list[LimitRow]:
    """Return the limits that queues can share, by name."""
    return [row(line.shared, limit, line, now) for _, limit in sorted(line.shared.shared.items())]


def check_known(line: Line, options: dict[str, Any]) -> None:
    """Refuse options that name a limit which does not exist."""
    unknown = set(options.get("limits") or ()) - line.shared.shared.keys()
    if unknown:
        raise Refused(rules.unknown_limit(line.name, unknown))
