"""Shows jobs, groups and counts (Q11, Q14)."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from heapq import nsmallest
from itertools import islice
from typing import Any

from rota.core import explain, rules
from rota.core.models import ExplainInput, GroupRow, JobFilter, JobRow, NextDue, StatsRow
from rota.engines.memory import limits
from rota.engines.memory.jobs import HOLDS_PLACE, Ended, Group, Job, row
from rota.engines.memory.levels import Level
from rota.engines.memory.line import Line


def get(line: Line, now: int, job_id: int) -> JobRow | None:
    """Return a job in any state."""
    job = line.jobs.get(job_id)
    if job is not None:
        return row(job)
    ended = line.ended.get(job_id)
    return None if ended is None else row(ended.job, ended)


def jobs(line: Line, now: int, selected: JobFilter, limit: int, after: int | None) -> list[JobRow]:
    """Return the selected jobs with an id above ``after``, lowest first."""
    rows = (get(line, now, number) for number in find(line, now, selected, limit, after))
    return [found for found in rows if found is not None]


def find(line: Line, now: int, selected: JobFilter, limit: int, after: int | None) -> list[int]:
    """Return the ids of the selected jobs, lowest first."""
    ids = sorted([*line.jobs, *line.ended])
    if after is not None:
        ids = ids[bisect_right(ids, after) :]
    if selected == JobFilter():
        return ids[: max(limit, 0)]
    return list(islice((number for number in ids if is_selected(line, number, selected)), max(limit, 0)))


def horizon(line: Line, now: int, after: int | None) -> int | None:
    """Return the id at which a search that no index helps has to end."""
    ids = find(line, now, JobFilter(), rules.SEARCH_LIMIT, after)
    return ids[-1] if len(ids) == rules.SEARCH_LIMIT else None


def is_selected(line: Line, number: int, selected: JobFilter) -> bool:
    ended = line.ended.get(number)
    job = line.jobs[number] if ended is None else ended.job
    state = ended.state if ended else "pending" if job.claim is None else "processing"
    return (
        selected.state in (None, state)
        and (selected.last is None or number <= selected.last)
        and selected.name in (None, job.name)
        and (selected.group is None or (job.group is not None and job.group.name == selected.group))
        and (ended is None or is_selected_death(ended, selected))
    )


def is_selected_death(ended: Ended, selected: JobFilter) -> bool:
    return (
        selected.reason in (None, ended.reason)
        and selected.cause in (None, ended.cause)
        and (selected.since is None or selected.since <= ended.at)
        and (selected.until is None or ended.at < selected.until)
        and (selected.error is None or selected.error in f"{ended.job.last_error}\0{ended.cause}")
    )


def find_key(line: Line, now: int, key: str) -> int | None:
    """Return the job that has a key."""
    return line.keys.holder(key, now)


def peek(line: Line, now: int, n: int) -> list[JobRow]:
    """Return the first jobs of the line, one of each group."""
    if line.suspension(None, now):
        return []
    n = rules.count_room(limits.rows(line, now), now, n)
    taken: list[tuple[Level, tuple[int, int, Any]]] = []
    while len(taken) < n and (level := line.first_level(None)) is not None:
        taken.append((level, level.pop()))
    for level, entry in taken:
        level.add(entry)
    members = [entry[2] for _, entry in taken]
    found = [member if isinstance(member, Job) else member.next() for member in members]
    return [row(job) for job in found if job is not None and job.id not in line.exhausted]


def groups(line: Line, now: int, limit: int, after: str | None, paused: bool = False) -> list[GroupRow]:
    """Return the groups with a name above ``after``, ordered by name."""
    names = {name for name in line.suspensions if name is not None and line.suspension(name, now)}
    if not paused:
        names |= line.groups.keys()
    members: dict[str, list[Job]] = {
        name: [] for name in nsmallest(limit, names if after is None else filter(after.__lt__, names))
    }
    # Jobs are in the order of their arrival, so the oldest ones are among the first.
    for job in islice(line.jobs.values(), rules.COUNT_LIMIT):
        if job.group is not None and job.group.name in members:
            members[job.group.name].append(job)
    return [group_row(line, now, name, jobs) for name, jobs in members.items()]


def group_row(line: Line, now: int, name: str, jobs: list[Job]) -> GroupRow:
    group = line.groups.get(name)
    first = None if group is None else group.next()
    if first is not None:
        jobs.append(first)
    running = 0 if group is None or group.parked else group.running
    return GroupRow(
        name=name,
        jobs=0 if group is None else min(group.size, rules.GROUP_COUNT_LIMIT),
        running=running,
        priority=max((job.priority for job in jobs), default=0),
        oldest_at=min((job.enqueued_at for job in jobs), default=None),
        last_claimed_at=group.claimed_at if group is not None and group.token else None,
        suspension=line.suspension(name, now),
        held_back=explain.explain_group_limits(line.options, running, _group_start(line, now, name)),
    )


def _group_start(line: Line, now: int, group: str) -> int | None:
    """Return when the rate of a group allows its next job, or ``None`` for now."""
    starts_at = limits.next_start(line, group, now)
    return starts_at if starts_at > now else None


def explain_input(line: Line, now: int, job_id: int | None, group: str | None) -> ExplainInput:
    """Return what decides whether a job, or the next job of a group, can run."""
    asked = None if job_id is None else get(line, now, job_id)
    name = group if asked is None else asked.group
    members = None if name is None else line.groups.get(name)
    first = None if members is None else members.parked or members.next()
    return ExplainInput(
        now=now,
        options=line.options,
        queue_suspension=line.suspension(None, now),
        group_suspension=None if name is None else line.suspension(name, now),
        job=asked if job_id is not None or first is None else row(first),
        ahead=None if first is None or job_id in (None, first.id) else row(first),
        running=() if members is None or members.parked else tuple(find_running(line, members)),
        limits=limits.rows(line, now),
        group_starts_at=None if name is None else _group_start(line, now, name),
    )


def find_running(line: Line, group: Group) -> Iterator[JobRow]:
    """Return the running jobs of a group, at most as many as may run."""
    most = min(group.running, line.options.max_running_per_group or 1)
    if most:
        claimed = [line.jobs[number] for number in sorted([*line.old_claims, *line.find_new_claims()])]
        yield from islice((row(job) for job in claimed if job.group is group and job.entry is HOLDS_PLACE), most)


def find_ready(line: Line, now: int) -> tuple[int, int | None]:
    """Count the ready jobs up to the limit, and return since when the oldest of them waits (W3)."""
    # Jobs are in the order of their arrival, so the oldest one is among the first.
    first = islice(line.jobs.values(), 10 * rules.COUNT_LIMIT)
    ready = (
        job.run_at
        for job in first
        if job.claim is None and job.run_at <= now and not rules.is_expired(job.expires_at, now)
    )
    found = list(islice(ready, rules.COUNT_LIMIT))
    return len(found), min(found, default=None)


def stats(line: Line, now: int) -> StatsRow:
    """Count the jobs."""
    # So that the next due time is exact.
    line.sort_claims()
    dead = sum(ended.state == "dead" for ended in line.ended.values())
    ready, oldest_ready_at = find_ready(line, now)
    processing = len(line.old_claims)
    counts, capped = rules.cap([len(line.jobs) - processing, processing, len(line.ended) - dead, dead])
    return StatsRow(
        *counts,
        ready=ready,
        capped=capped,
        oldest_ready_at=oldest_ready_at,
        next_due_at=next_due(line, now).due_at,
        suspension=line.suspension(None, now),
        now=now,
        limits=limits.rows(line, now),
    )


def next_due(line: Line, now: int, elapsed: int = 0) -> NextDue:
    """Return when a claim that found nothing may find a job."""
    due_at = _next_due(line, now)
    if not line.limits:
        return NextDue(now, due_at)
    has_ready = not line.suspension(None, now) and line.first_level(None) is not None
    starts_at = rules.find_start([(limit.full_at, limit.rate) for limit in line.limits], now, now - elapsed)
    ends_count = any(limit.max_running is not None for limit in line.limits)
    return rules.next_due(now, due_at, has_ready, None, starts_at, ends_count)


def _next_due(line: Line, now: int) -> int | None:
    """Return the next instant after now at which a job may come into the line without any call."""
    suspension = line.suspension(None, now)
    if suspension is not None:
        return suspension.until
    while (first := line.agenda.first()) is not None and not line.is_on_agenda(first):
        line.agenda.pop()
    ends = line.resuming.first()
    instants = [entry[0] for entry in (first, ends) if entry is not None]
    if line.new_claims:
        # The claim with this deadline may have been acked. Then a worker looks once too often.
        instants.append(line.first_deadline)
    return min(instants) + 1 if instants else None
