"""How new jobs join their groups (L2, L4, L5, L8, T1, T2)."""

from __future__ import annotations

import json
from collections.abc import Mapping

from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite.lines import Line
from rota.engines.sqlite.places import BESIDE, DELAYED, EXPIRED, FORGET_TURNS, READY, STAND, refresh

ADD_GROUP = Statement("INSERT INTO rota_groups (id, queue, name, priority) VALUES (?, ?, ?, ?)", False)


def _known(columns: str, more: str, *, many: bool) -> Statement:
    chosen, name = ("json_each(?2) AS chosen CROSS JOIN", "chosen.value") if many else ("", "?2")
    return Statement(
        f"""SELECT g.name, g.id, g.priority, g.paused_at IS NOT NULL, {columns}
        FROM {chosen} rota_groups AS g {more} WHERE g.queue = ?1 AND g.name = {name}"""
    )


# The first job of a group that does not run beside others.
_FIRST_JOB = f"""LEFT JOIN rota_jobs AS j ON j.id = (SELECT id FROM rota_jobs
    WHERE group_number = g.id AND stage > {BESIDE} ORDER BY stage, group_rank, group_time, id LIMIT 1)"""
_COLUMNS = "j.stage, j.running, j.group_rank, j.group_time, j.id, j.turn, j.expires_at"
FIND_GROUP = _known(_COLUMNS, _FIRST_JOB, many=False)
FIND_GROUPS = _known(_COLUMNS, _FIRST_JOB, many=True)
# In an ordered group a new job is the last one, unless the others may have expired.
_EXPIRING = "EXISTS (SELECT 1 FROM rota_jobs WHERE expires_at IS NOT NULL AND queue = ?1)"
FIND_ORDERED_GROUP = _known(_EXPIRING, "", many=False)
FIND_ORDERED_GROUPS = _known(_EXPIRING, "", many=True)

# The order of a job that no new job can pass.
_FIRST = (-(2**63), 0, 0)


class Group:
    """A group that gets new jobs."""

    __slots__ = ("next", "number", "priority", "standing")

    def __init__(self, number: int, priority: int, standing: int | None, next: tuple[int, int, int] | None) -> None:
        self.number = number
        self.priority = priority
        # The job that stands in the line.
        self.standing = standing
        # The order of the next job. A new job with a lower order displaces it. ``None``: ``refresh`` has to decide.
        self.next = next


class Groups:
    """The groups that get new jobs in one operation."""

    def __init__(self, line: Line) -> None:
        self.line = line
        self.known: dict[str, Group] = {}
        self._new: list[tuple[int, int, str, int]] = []

    def join(self, name: str, job: int, priority: int, order: tuple[int, int], is_ready: bool) -> tuple[Group, bool]:
        """Let a new job join its group, and return whether it stands in the line at once."""
        group = self.known.get(name)
        if group is None:
            group = Group(job, priority, job, (*order, job)) if is_ready else Group(job, priority, None, None)
            self.known[name] = group
            self._new.append((job, self.line.queue, name, priority))
            return group, is_ready
        if is_ready and group.next is not None and (*order, job) < group.next:
            group.next = None
        return group, False

    def find(self, now: int, names: Mapping[str, int], *, late: bool = False) -> Steps[None]:
        """Find the groups that exist. ``names`` has the priority of the first new job of each.

        ``late``: the new jobs may have lower ids than others.
        """
        line, many = self.line, len(names) > 1
        values = line.queue, json.dumps([*names], ensure_ascii=False) if many else next(iter(names))
        if line.ordered and not late:
            rows = yield FIND_ORDERED_GROUPS if many else FIND_ORDERED_GROUP, values
            for name, number, priority, is_paused, has_expiring in rows:
                self.known[name] = Group(number, priority, None, _FIRST)
                late = late or is_paused or has_expiring
            if not late:
                return
        rows = yield FIND_GROUPS if many else FIND_GROUP, values
        for name, number, priority, is_paused, stage, running, rank, time, job, turn, expires_at in rows:
            following: tuple[int, int, int] | None = None
            if stage == READY and expires_at is None:
                if turn is not None:
                    following = rank, time, job
                elif running or is_paused:
                    following = _FIRST
            group = self.known[name] = Group(number, priority, None if turn is None else job, following)
            if following is None:
                yield from _start_anew(now, line, group, names[name])

    def settle(self, now: int) -> Steps[None]:
        """Let the right jobs stand in the line, when the new jobs are stored."""
        if self._new:
            yield ADD_GROUP, self._new
        for group in self.known.values():
            if group.next is None:
                if group.standing is not None:
                    yield STAND, (None, None, None, group.standing)
                yield from refresh(now, self.line, group.number)


# Whether a job of the group runs or could run.
IS_ALIVE = Statement(
    f"""SELECT EXISTS (SELECT 1 FROM rota_jobs WHERE group_number = ?1 AND stage IN ({BESIDE}, {READY})
            AND (running AND valid_until >= ?2 OR expires_at IS NULL OR expires_at > ?2))
        OR EXISTS (SELECT 1 FROM rota_jobs WHERE group_number = ?1 AND stage = {DELAYED} AND group_rank = 0
            AND group_time <= ?2 AND (expires_at IS NULL OR expires_at > ?2))"""
)
START_ANEW = Statement(
    """UPDATE rota_groups SET last_at = NULL, last_number = NULL,
        priority = iif(EXISTS (SELECT 1 FROM rota_jobs WHERE group_number = ?1), priority, ?2) WHERE id = ?1""",
    False,
)
PRIORITY = Statement("SELECT priority FROM rota_groups WHERE id = ?")
# A lapsed and expired claim still counts as running. It ends with the group's last claim (T3).
END_LAPSED = Statement(
    f"""UPDATE rota_jobs SET stage = {EXPIRED}, running = 0, valid_until = NULL,
        lapsed_at = iif(token IS NULL, NULL, valid_until)
    WHERE id = (SELECT last_job FROM rota_groups WHERE id = ?1) AND group_number = ?1 AND running""",
    False,
)


def _start_anew(now: int, line: Line, group: Group, priority: int) -> Steps[None]:
    """Forget the last claims of a group in which no job runs or could run, because it counts as a new one."""
    if not (yield IS_ALIVE, (group.number, now))[0][0]:
        if line.transport:
            yield END_LAPSED, (group.number,)
        yield START_ANEW, (group.number, priority)
        yield FORGET_TURNS, (str([group.number]),)
        ((group.priority,),) = yield PRIORITY, (group.number,)
