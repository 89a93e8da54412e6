"""Inspection (Q11, Q14)."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from rota.core import explain, rules
from rota.core.models import ExplainInput, GroupRow, JobFilter, JobRow, LimitRow, NextDue, QueueOptions, StatsRow
from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey import limits, merging
from rota.engines.valkey.jobs import read_job, read_suspension, to_id

SHOW = Statement("get")
FIND_KEY = Statement("find_key")
SELECT = Statement("select")
SKIP_JOBS = Statement("skip_jobs")
PEEK = Statement("peek")
STATS = Statement("stats")
OUTLOOKS = Statement("outlooks")
SITUATION = Statement("explain_input")
LIST_GROUPS = Statement("list_groups")
LIST_PAUSED = Statement("list_paused")
SHOW_GROUPS = Statement("show_groups")
LOOK_FOR_MEMBERS = Statement("look_for_members")
_SLACK = 5_000
OPTIONS = Statement("GET")


def get(now: int | None, prefix: str, job_id: int, *, awaits: bool = False) -> Steps[JobRow | None]:
    """Return a job. ``awaits``: a call waits for its next change."""
    values = yield SHOW, (prefix, now, to_id(job_id), int(awaits))
    return None if values is None else read_job(values)


def find_key(now: int | None, prefix: str, key: str) -> Steps[int | None]:
    return (yield FIND_KEY, (prefix, now, key)) or None


def write_filter(selected: JobFilter) -> tuple[Any, ...]:
    """Return a filter as the functions take it."""
    return tuple(selected)


def _select(prefix: str, selected: JobFilter, limit: int, after: int | None, is_whole: bool) -> Steps[list[Any]]:
    """Look for jobs in rounds, so that other calls do not wait long."""
    found: list[Any] = []
    last = to_id(max(after or 0, 0))
    while last and len(found) < limit:
        wanted = min(limit - len(found), rules.CLEANUP_LIMIT)
        last, *some = yield SELECT, (prefix, None, *write_filter(selected), wanted, last, int(is_whole))
        found += some
    return found


def jobs(prefix: str, selected: JobFilter, limit: int, after: int | None) -> Steps[list[JobRow]]:
    return [read_job(values) for values in (yield from _select(prefix, selected, limit, after, True))]


def find(prefix: str, selected: JobFilter, limit: int, after: int | None) -> Steps[list[int]]:
    return (yield from _select(prefix, selected, limit, after, False))


def horizon(prefix: str, after: int | None) -> Steps[int | None]:
    """Return the id at which a search has looked at enough jobs."""
    last: int | None = max(after or 0, 0)
    for _ in range(rules.SEARCH_LIMIT // rules.CLEANUP_LIMIT):
        last = (yield SKIP_JOBS, (prefix, None, to_id(last or 0), rules.CLEANUP_LIMIT)) or None
        if last is None:
            return None
    return last


def peek(now: int | None, prefix: str, n: int) -> Steps[list[JobRow]]:
    return [read_job(values) for values in (yield PEEK, (prefix, now, n))]


def stats(now: int | None, prefixes: Sequence[str]) -> Steps[StatsRow]:
    replies = []
    for prefix in prefixes:
        replies.append((yield STATS, (prefix, now)))
    return read_stats(replies, limits.read(replies[0][-1][3], (yield from _options(prefixes[0]))))


def read_stats(replies: Sequence[list[Any]], found: Sequence[LimitRow]) -> StatsRow:
    """Return the counts of a queue, from those of its partitions."""
    *counts, ready = [sum(counts) for counts in zip(*(reply[:5] for reply in replies), strict=True)]
    numbers, capped = rules.cap(counts)
    oldest_ready_at = min((reply[5] for reply in replies if reply[5]), default=0)
    suspension = replies[0][6]
    next_due = merging.outlooks([read_outlook(reply[8], 0) for reply in replies])
    return StatsRow(
        *numbers,
        min(ready, rules.COUNT_LIMIT),
        capped,
        oldest_ready_at or None,
        next_due.due_at,
        read_suspension(suspension),
        next_due.now,
        found,
    )


def outlooks(now: int | None, prefixes: Sequence[str], elapsed: int) -> Steps[list[NextDue]]:
    """Return the next_due of each partition. They lie on one server."""
    # No two calls take the same time to reach the server.
    elapsed += _SLACK if now is None else 0
    first, *others = prefixes
    return [read_outlook(values, elapsed) for values in (yield OUTLOOKS, (first, now, elapsed, *others))]


def read_outlook(values: list[Any], elapsed: int) -> NextDue:
    """Return when a claim that found nothing may find a job."""
    now, due_at, ready, rows = values
    if not rows:
        return NextDue(now, due_at or None)
    found = limits.read(rows, QueueOptions())
    starts_at = max((one.next_start_at or 0 for one in found), default=0)
    ends_count = any(one.max_running is not None for one in found)
    return rules.next_due(
        now, due_at or None, bool(ready), None, starts_at if starts_at > now - elapsed else None, ends_count
    )


def _options(prefix: str) -> Steps[QueueOptions]:
    return rules.resolve_options(json.loads((yield OPTIONS, (f"{prefix}options",)) or "{}"))


# -- Groups ------------------------------------------------------------------------------------------------------------


def groups(now: int | None, prefix: str, limit: int, after: str | None, paused: bool) -> Steps[list[GroupRow]]:
    names = {name.decode() for name in (yield LIST_PAUSED, (prefix, now))} - {""}
    position = b"" if paused else b"0"
    while position:
        position, *some = yield LIST_GROUPS, (prefix, now, position)
        names.update(name.decode() for name in some)
        position = b"" if position == b"0" else position
    chosen = sorted(name for name in names if after is None or name > after)[:limit]
    if not chosen:
        return []
    options = yield from _options(prefix)
    shown = yield SHOW_GROUPS, (prefix, now, *chosen)
    members = yield from _look_for_members(now, prefix, chosen, sum(live for live, *_ in shown))
    rows = []
    for name, (live, running, last, suspension, starts_at), (priority, oldest_at, parked) in zip(
        chosen, shown, members, strict=True
    ):
        row = GroupRow(
            name=name,
            jobs=min(live, rules.GROUP_COUNT_LIMIT),
            running=running - parked,
            priority=priority,
            oldest_at=oldest_at,
            last_claimed_at=last or None,
            suspension=read_suspension(suspension),
            held_back=explain.explain_group_limits(options, running - parked, starts_at or None),
        )
        rows.append(row)
    return rows


def _look_for_members(
    now: int | None, prefix: str, names: list[str], live: int
) -> Steps[list[tuple[int, int | None, int]]]:
    """Return the highest priority, the first enqueue and the number of parked jobs of groups, among the oldest jobs."""
    found: list[tuple[int, int | None, int]] = [(0, None, 0)] * len(names)
    last, looks = to_id(0), 0
    while last and live > 0 and looks < rules.COUNT_LIMIT // rules.CLEANUP_LIMIT:
        last, *some = yield LOOK_FOR_MEMBERS, (prefix, now, last, *names)
        looks += 1
        for place, (seen, priority, oldest_at, parked) in enumerate(some):
            if seen:
                known = found[place]
                highest = priority if known[1] is None else max(known[0], priority)
                oldest = oldest_at if known[1] is None else min(known[1], oldest_at)
                found[place] = highest, oldest, known[2] + parked
                live -= seen
    return found


def explain_input(now: int | None, prefix: str, job_id: int | None, group: str | None) -> Steps[ExplainInput]:
    asked = None if job_id is None else to_id(job_id)
    read_at, options, *suspensions, job, ahead, running, limit_rows, group_starts_at = yield (
        SITUATION,
        (prefix, now, asked, group),
    )
    found = [read_job(values) if values else None for values in (job, ahead)]
    line = rules.resolve_options(json.loads(options or "{}"))
    return ExplainInput(
        now=read_at,
        options=line,
        queue_suspension=read_suspension(suspensions[0]),
        group_suspension=read_suspension(suspensions[1]),
        job=found[1] if job_id is None else found[0],
        ahead=None if found[1] is None or job_id in (None, found[1].id) else found[1],
        running=tuple(read_job(values) for values in running),
        limits=limits.read(limit_rows, line),
        group_starts_at=group_starts_at or None,
    )
