"""Inspection (Q11, Q14)."""

from __future__ import annotations

import json
from typing import Any

from rota.core import explain, rules
from rota.core.models import ExplainInput, GroupRow, JobFilter, JobRow, Pause, QueueOptions, StatsRow
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres import limits
from rota.engines.postgres.arrays import numbers

_COLUMNS = ", ".join(f'"{name}"' for name in JobRow._fields)
GET = Statement(
    f"SELECT {_COLUMNS} FROM {{schema}}.all_jobs WHERE queue_hash = hashtext(%s) AND queue = %s AND id = %s"
)
# Like GET, and notes that a call waits for the next change of a live job.
WATCH = Statement(
    f"""WITH job AS ({GET.text}), note AS (
        INSERT INTO {{schema}}.awaited SELECT id, hashtext(%s), %s FROM job WHERE finished_at IS NULL
            AND NOT EXISTS (SELECT 1 FROM {{schema}}.awaited a WHERE a.job_id = job.id AND channel = %s))
    SELECT * FROM job"""
)
FIND_KEY = Statement("SELECT {schema}.find_key({schema}.clock(%s), %s, %s)")
_END = f"""(SELECT id FROM {{schema}}.%s WHERE queue_hash = hashtext(%%s) AND id > %%s
    ORDER BY queue_hash, id LIMIT 1 OFFSET {rules.SEARCH_LIMIT - 1})"""
HORIZON = Statement(f"SELECT least({_END % 'jobs'}, {_END % 'ended_jobs'})")
PEEK = Statement(f"SELECT {_COLUMNS} FROM {{schema}}.peek(%s, %s, %s)")
STATS = Statement("SELECT * FROM {schema}.stats(%s, %s, %s)")
SITUATION = Statement("SELECT * FROM {schema}.explain_input(%s, %s, %s, %s)")
GROUPS = Statement("SELECT * FROM {schema}.list_groups(%s, %s, %s, %s, %s, %s)")
JOBS_OF_GROUP = Statement("SELECT id FROM {schema}.jobs_of_group(%s, %s, %s) AS j (id)")


def get(now: int | None, queue: str, job_id: int) -> Steps[JobRow | None]:
    rows = yield GET, (queue, queue, job_id)
    return JobRow._make(rows[0]) if rows else None


def watch(queue: str, job_id: int, channel: str) -> Steps[JobRow | None]:
    rows = yield WATCH, (queue, queue, job_id, queue, channel, channel)
    return JobRow._make(rows[0]) if rows else None


def find_key(now: int | None, queue: str, key: str) -> Steps[int | None]:
    ((holder,),) = yield FIND_KEY, (now, queue, key)
    found: int | None = holder
    return found


def peek(now: int | None, queue: str, n: int) -> Steps[list[JobRow]]:
    rows = yield PEEK, (now, queue, n)
    return [JobRow._make(row) for row in rows]


_VIEWS = {None: "all_jobs", "pending": "live_jobs", "processing": "live_jobs", "done": "kept_jobs", "dead": "kept_jobs"}
# The conditions that are not simply equations.
_CONDITIONS = {
    "since": "finished_at >= %s",
    "until": "finished_at < %s",
    "last": "id <= %s",
    "error": "position(%s in last_error || chr(10) || cause) > 0",
}


def jobs(now: int | None, queue: str, selected: JobFilter, limit: int, after: int | None) -> Steps[list[JobRow]]:
    rows = yield from _list(_COLUMNS, queue, selected, limit, after)
    return [JobRow._make(row) for row in rows]


def horizon(now: int | None, queue: str, after: int | None) -> Steps[int | None]:
    first = -1 if after is None else after
    ((end,),) = yield HORIZON, (queue, first, queue, first)
    found: int | None = end
    return found


def find(now: int | None, queue: str, selected: JobFilter, limit: int, after: int | None) -> Steps[list[int]]:
    rows = yield from _list("id", queue, selected, limit, after)
    return [id for (id,) in rows]


def _list(columns: str, queue: str, selected: JobFilter, limit: int, after: int | None) -> Steps[list[Any]]:
    wanted = {name: value for name, value in selected._asdict().items() if value is not None}
    values: tuple[Any, ...] = tuple(wanted.values())
    conditions = "".join(" AND " + _CONDITIONS.get(name, f'"{name}" = %s') for name in wanted)
    order = "queue_hash, id"
    if selected.state == "dead":
        # What their indexes have.
        conditions += " AND cause IS NOT NULL"
        if selected.group is not None or selected.since is not None:
            # Sorting these few is faster than reading all dead jobs in order.
            order = "id + 0"
    if selected.since is not None and selected.cause is None:
        conditions += " AND cause = ANY (ARRAY(SELECT {schema}.causes(%s, %s)))"
        values += queue, selected.group
    if selected.state == "processing":
        conditions += " AND id = ANY (ARRAY(SELECT {schema}.claimed_jobs(%s)))"
        values += (queue,)
    if selected.group is not None and selected.state not in ("done", "dead"):
        ids = [id for (id,) in (yield JOBS_OF_GROUP, (queue, selected.group, rules.COUNT_LIMIT + 1))]
        if len(ids) <= rules.COUNT_LIMIT:
            # Otherwise the first of them are found soon by id.
            conditions += " AND (finished_at IS NOT NULL OR id = ANY (%s))"
            values += (numbers(ids),)
    statement = Statement(
        f"SELECT {columns} FROM {{schema}}.{_VIEWS[selected.state]} WHERE queue_hash = hashtext(%s) AND queue = %s "
        f"AND id > %s{conditions} ORDER BY {order} LIMIT %s"
    )
    rows: list[Any] = yield statement, (queue, queue, -1 if after is None else after, *values, limit)
    return rows


def groups(now: int | None, queue: str, limit: int, after: str | None, paused: bool = False) -> Steps[list[GroupRow]]:
    rows = yield GROUPS, (now, queue, limit, after or "", rules.COUNT_LIMIT, paused)
    found = []
    for *values, since, until, reason, max_running_per_group, rate_per_group, starts_at in rows:
        options = QueueOptions(max_running_per_group=max_running_per_group, rate_per_group=rate_per_group)
        group = GroupRow._make([*values, read_suspension((since, until, reason)), None])
        found.append(group._replace(held_back=explain.explain_group_limits(options, group.running, starts_at)))
    return found


def explain_input(now: int | None, queue: str, job_id: int | None, group: str | None) -> Steps[ExplainInput]:
    (row,) = yield SITUATION, (now, queue, job_id, group)
    read_at, options, *suspensions, next_id, running_ids, group_starts_at = row
    found = {}
    ids: set[Any] = {job_id, next_id, *running_ids} - {None}
    for id in ids:
        # A job that ended meanwhile is missing.
        found[id] = yield from get(now, queue, id)
    running = [job for id in running_ids if (job := found[id])]
    if running and running[0].state == "pending":
        # A group of a transport waits for the retry of this job (T4), which keeps the place of a running one.
        next_id, running = running[0].id, []
    return ExplainInput(
        now=read_at,
        options=rules.resolve_options(json.loads(options or "{}")),
        queue_suspension=read_suspension(suspensions[:3]),
        group_suspension=read_suspension(suspensions[3:]),
        job=found.get(next_id if job_id is None else job_id),
        ahead=None if next_id == job_id or job_id is None else found.get(next_id),
        running=tuple(running),
        limits=(yield from limits.of_queue(now, queue)),
        group_starts_at=group_starts_at,
    )


def stats(now: int | None, queue: str) -> Steps[StatsRow]:
    (row,) = yield STATS, (now, queue, rules.COUNT_LIMIT)
    *counts, ready, oldest_ready_at, since, until, reason, read_at = row
    numbers, capped = rules.cap(counts)
    return StatsRow(
        *numbers,
        ready,
        capped,
        oldest_ready_at,
        (yield from limits.next_due(now, queue)).due_at,
        read_suspension((since, until, reason)),
        read_at,
        (yield from limits.of_queue(now, queue)),
    )


def read_suspension(values: Any) -> Pause | None:
    return None if values[0] is None else Pause(*values)
