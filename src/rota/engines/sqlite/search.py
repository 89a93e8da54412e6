"""Listing jobs by filter, and grouping dead jobs by cause.

A page scans at most `rules.SEARCH_LIMIT` entries of the narrowest index that applies. If few of them match, it comes
back short, with a cursor to continue from.
"""

from collections.abc import Iterator
from functools import cache
from itertools import islice
from typing import Any, NamedTuple

from rota.engines.sqlite.database import MAX_INTEGER, Database, to_json
from rota.engines.sqlite.rows import (
    BRIEF_ROWS,
    BYTE_LENGTH,
    EXPIRED_LEASES,
    FINISHED_ROW,
    IDS,
    LEASED_JOBS,
    LIVE_ROW,
    RETRYING_JOBS,
    StoredQueue,
)
from rota.model import rules
from rota.model.rows import ErrorGroupRow, JobRow, RowFilter
from rota.utils.units import MINUTE

# The SQL condition for each field of `RowFilter`.
LIVE_CONDITIONS = {
    "state": "(token IS NULL) = (:state = 'pending')",
    "group": "group_id = (SELECT id FROM rota_groups WHERE queue_id = :queue_id AND name = :group)",
    "name": "name = :name",
    "batch": "batch_id = :batch",
    "waiting": "token IS NULL AND iif(:waiting = 'retrying', attempts > 0, attempts = 0 AND run_at > :now)",
}
FINISHED_CONDITIONS = {
    "group": "group_name = :group",
    "name": "name = :name",
    "batch": "batch_id = :batch",
    "reason": "reason = :reason",
    "cause": "cause = :cause",
    "since": "finished_at >= :since",
    "until": "finished_at < :until",
    "error": "(instr(last_error, :error) OR instr(cause, :error))",
}

LIVE_BY_ID = "rota_jobs INDEXED BY rota_jobs_queue WHERE queue_id = :queue_id"
IS_DEAD = "queue_id = :queue_id AND cause IS NOT NULL"
DEAD_BY_TIME = f"rota_finished_jobs INDEXED BY rota_dead_time WHERE {IS_DEAD}"
DEAD_IN_GROUP = f"rota_finished_jobs INDEXED BY rota_dead_group WHERE {IS_DEAD} AND group_name = :group"

type Params = dict[str, Any]


class _Scan(NamedTuple):
    source: str
    """A table and a WHERE clause that an index can answer."""
    condition: str
    """The full filter, checked row by row."""


class _Page(NamedTuple):
    order: str
    """The condition on the ID, and the ORDER BY clause."""
    size: int


def list_jobs(
    db: Database,
    queue: StoredQueue,
    where: RowFilter,
    limit: int,
    after: int | None,
    newest_first: bool = False,
    brief: bool = False,
) -> tuple[list[JobRow], int | None]:
    """Return a page of matching jobs and the next page's cursor."""
    job_ids, cursor = find_ids(db, queue, where, limit, after, newest_first)
    # Measure first, because a query on the application's connection cannot be stopped halfway.
    sizes = dict(db.all(_select_sizes(brief=brief), ids=to_json(job_ids)))
    page, _ = rules.take_page(job_ids, sizes.__getitem__)
    rows = db.all(_select_rows(brief=brief), ids=to_json(page))
    return list(map(JobRow._make, sorted(rows, reverse=newest_first))), cursor if page == job_ids else page[-1]


@cache
def _select_rows(*, brief: bool) -> str:
    live, finished = BRIEF_ROWS if brief else (LIVE_ROW, FINISHED_ROW)
    return f"""SELECT {live} FROM rota_jobs WHERE id IN {IDS}
        UNION ALL
        SELECT {finished} FROM rota_finished_jobs WHERE id IN {IDS}"""


@cache
def _select_sizes(*, brief: bool) -> str:
    """Return a query for the ID and the `rules.job_size` of each row of `_select_rows`."""
    common = _total_size("headers", "last_error", "progress")
    live, finished = f"{common} + {_total_size('failures')}", common
    if not brief:
        live += f" + (SELECT {_total_size('payload')} FROM rota_payloads WHERE job_id = rota_jobs.id)"
        finished = _total_size(*rules.SIZED_FIELDS)
    return f"""SELECT id, {live} FROM rota_jobs WHERE id IN {IDS}
        UNION ALL
        SELECT id, {finished} FROM rota_finished_jobs WHERE id IN {IDS}"""


def _total_size(*columns: str) -> str:
    return " + ".join(f"coalesce({BYTE_LENGTH.format(column)}, 0)" for column in columns)


def find_ids(
    db: Database, queue: StoredQueue, where: RowFilter, limit: int, after: int | None, newest_first: bool = False
) -> tuple[list[int], int | None]:
    """Like `list_jobs`, but return only IDs."""
    if after is None:
        after = MAX_INTEGER if newest_first else 0
    params = where._asdict() | {"queue_id": queue.id, "after": after, "ids": to_json(list(where.ids or ()))}
    page = "id < :after ORDER BY id DESC" if newest_first else "id > :after ORDER BY id"
    job_ids: list[int] = []
    stops: list[int] = []  # The last ID examined by each scan that ran out of budget.
    for source, condition in _plan_scans(db, where, params, _Page(page, min(limit, rules.CHUNK_SIZE))):
        matches = db.column(
            f"""SELECT id FROM (SELECT id, {condition} AS is_match FROM {source} AND {page} LIMIT {rules.SEARCH_LIMIT})
            WHERE is_match LIMIT :limit + 1""",
            limit=min(limit, rules.SEARCH_LIMIT),
            **params,
        )
        job_ids += matches
        if len(matches) <= limit:
            stops += db.column(f"SELECT id FROM {source} AND {page} LIMIT 1 OFFSET {rules.SEARCH_LIMIT - 1}", **params)
    cursor = max(stops, default=None) if newest_first else min(stops, default=None)
    if cursor is not None:
        job_ids = [job_id for job_id in job_ids if (job_id >= cursor if newest_first else job_id <= cursor)]
    job_ids.sort(reverse=newest_first)
    return job_ids[:limit], job_ids[limit - 1] if len(job_ids) > limit else cursor


def _plan_scans(db: Database, where: RowFilter, params: Params, page: _Page) -> Iterator[_Scan]:
    if where.state in (None, "pending", "processing"):
        yield _Scan(_live_source(db, where, params, page), _condition(where, LIVE_CONDITIONS))
    for state in ("done", "dead"):
        if where.state in (None, state):
            yield _Scan(_finished_source(db, where, params, state), _condition(where, FINISHED_CONDITIONS))


def _live_source(db: Database, where: RowFilter, params: Params, page: _Page) -> str:
    if where.ids is not None:
        return f"rota_jobs NOT INDEXED WHERE id IN {IDS}"
    if where.state == "processing":
        return f"rota_jobs WHERE id IN (SELECT id FROM {LEASED_JOBS} UNION ALL SELECT id FROM {EXPIRED_LEASES})"
    in_group = f"rota_jobs INDEXED BY rota_jobs_group WHERE {LIVE_CONDITIONS['group']}"
    if where.group is not None and not _is_dense(db, in_group, params, page) and _is_sortable(db, in_group, params):
        return in_group
    if where.batch is not None:
        return "rota_jobs INDEXED BY rota_jobs_batch WHERE batch_id = :batch"
    if where.waiting == "retrying":
        return RETRYING_JOBS
    if where.waiting == "scheduled":
        return """rota_jobs INDEXED BY rota_jobs_scheduled
            WHERE queue_id = :queue_id AND run_at > enqueued_at AND attempts = 0"""
    return LIVE_BY_ID


def _finished_source(db: Database, where: RowFilter, params: Params, state: str) -> str:
    if where.ids is not None:
        return f"rota_finished_jobs NOT INDEXED WHERE id IN {IDS} AND state = '{state}'"
    if where.batch is not None:
        return f"rota_finished_jobs INDEXED BY rota_finished_batch WHERE batch_id = :batch AND state = '{state}'"
    if state == "dead":
        if where.group is not None and _is_sortable(db, DEAD_IN_GROUP, params):
            return DEAD_IN_GROUP
        recent = f"{DEAD_BY_TIME} AND cause IN ({_select_causes(DEAD_BY_TIME)}) AND finished_at >= :since"
        if where.since is not None and _is_sortable(db, recent, params):
            return recent
        if where.cause is not None:
            return f"rota_finished_jobs INDEXED BY rota_dead_cause WHERE {IS_DEAD} AND cause = :cause"
    return f"rota_finished_jobs INDEXED BY rota_finished_state WHERE queue_id = :queue_id AND state = '{state}'"


def _is_dense(db: Database, in_group: str, params: Params, page: _Page) -> bool:
    """Return whether a short walk by ID finds a page of a large group, which then need not be sorted."""
    probe = page.size * rules.PROBE_FACTOR
    if db.count(in_group, probe, **params) < probe:
        return False
    walk = f"(SELECT group_id FROM {LIVE_BY_ID} AND {page.order} LIMIT {probe}) WHERE {LIVE_CONDITIONS['group']}"
    return db.count(walk, page.size, **params) == page.size


def _is_sortable(db: Database, source: str, params: Params) -> bool:
    """Return whether a source that is not in ID order is small enough to sort for every page."""
    return db.count(source, rules.COUNT_LIMIT, **params) < rules.COUNT_LIMIT


def _condition(where: RowFilter, conditions: dict[str, str]) -> str:
    used = [condition for field, condition in conditions.items() if getattr(where, field) is not None]
    return " AND ".join(["queue_id = :queue_id", *used])


def _select_causes(source: str) -> str:
    """Return a query for the distinct causes. Unlike DISTINCT, this skip scan takes one index seek per cause."""
    return f"""
        WITH RECURSIVE causes (value) AS (
            SELECT (SELECT cause FROM {source} ORDER BY cause LIMIT 1)
            UNION ALL
            SELECT (SELECT cause FROM {source} AND cause > causes.value ORDER BY cause LIMIT 1)
            FROM causes WHERE value IS NOT NULL)
        SELECT value FROM causes WHERE value IS NOT NULL"""


def failures(db: Database, queue: StoredQueue, where: RowFilter, limit: int) -> list[ErrorGroupRow]:
    """Group the matching dead jobs by cause, most frequent first."""
    source = DEAD_BY_TIME if where.group is None else DEAD_IN_GROUP
    params = where._asdict() | {
        "queue_id": queue.id,
        "since": -MAX_INTEGER if where.since is None else where.since,
        "until": MAX_INTEGER if where.until is None else where.until,
    }
    if where.cause is None:
        # Only the causes that have a match count towards the limit. Without a filter, they all do.
        cap = f"LIMIT {rules.CAUSE_LIMIT}" if where == RowFilter("dead") else ""
        causes = db.column(f"{_select_causes(source)} {cap}", **params)
    else:
        causes = [where.cause]
    scan = _Scan(
        f"{source} AND cause = :cause AND finished_at >= :since AND finished_at < :until",
        _condition(where, FINISHED_CONDITIONS),
    )
    matching = (group for cause in causes if (group := _count_cause(db, scan, params | {"cause": cause})))
    error_groups = sorted(islice(matching, rules.CAUSE_LIMIT), key=lambda group: (-group.jobs, group.cause))
    return [_add_details(db, scan, params | {"cause": group.cause}, group) for group in error_groups[:limit]]


def _count_cause(db: Database, scan: _Scan, params: Params) -> ErrorGroupRow | None:
    """Summarize the latest matching deaths with one cause. `_add_details` fills in the remaining fields."""
    jobs, last_at = db.first(
        f"""SELECT count(*), max(finished_at) FROM (
            SELECT finished_at FROM {scan.source} AND {scan.condition}
            ORDER BY finished_at DESC LIMIT {rules.COUNT_LIMIT + 1})""",
        **params,
    )
    if not jobs:
        return None
    is_capped = jobs > rules.COUNT_LIMIT
    return ErrorGroupRow(params["cause"], min(jobs, rules.COUNT_LIMIT), is_capped, 0, last_at, 0, "", ())


def _add_details(db: Database, scan: _Scan, params: Params, group: ErrorGroupRow) -> ErrorGroupRow:
    first_at = db.scalar(
        f"SELECT finished_at FROM {scan.source} AND {scan.condition} ORDER BY finished_at LIMIT 1", **params
    )
    example, last_error = db.first(
        f"""SELECT id, last_error FROM rota_finished_jobs
        WHERE id = (SELECT max(id) FROM {scan.source} AND finished_at = :last_at AND {scan.condition})""",
        last_at=group.last_at,
        **params,
    )
    minutes = [
        db.scalar(
            f"SELECT count(*) FROM (SELECT 1 FROM {scan.source} AND {scan.condition} LIMIT :cap)",
            cap=rules.MINUTE_COUNT_LIMIT if group.capped else rules.COUNT_LIMIT,
            **params | {"since": max(start, params["since"]), "until": min(start + MINUTE, params["until"])},
        )
        for start in range(rules.first_minute(db.now, rules.HISTORY_MINUTES), db.now + 1, MINUTE)
    ]
    return group._replace(first_at=first_at, example=example, last_error=last_error, minutes=minutes)
