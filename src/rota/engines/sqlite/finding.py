"""Jobs by id, key and filter (Q11, Q14, D2)."""

from __future__ import annotations

from functools import lru_cache
from heapq import merge

from rota.core import rules
from rota.core.models import JobFilter, JobRow, State
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite.keys import find_taken
from rota.engines.sqlite.lines import Handle, Line
from rota.engines.sqlite.options import find_line

IS_PENDING = "token IS NULL"
# The second index is empty unless claims have lapsed.
_IS_PROCESSING = f"""NOT ({IS_PENDING}) AND id IN (
    SELECT id FROM rota_jobs WHERE valid_until IS NOT NULL AND queue = ?1 AND running
    UNION ALL SELECT id FROM rota_jobs WHERE lapsed_at IS NOT NULL AND queue = ?1)"""
# The fields of a row that are not simply columns.
_LIVE = {
    "state": f"iif({IS_PENDING}, 'pending', 'processing')",
    "group": "(SELECT name FROM rota_groups WHERE id = group_number)",
    "claimed_at": f"iif({IS_PENDING}, NULL, claimed_at)",
    "claim_expires_at": f"iif({IS_PENDING}, NULL, coalesce(lapsed_at, valid_until))",
    "key": "iif(key_until IS NULL AND claimed_at IS NOT NULL, NULL, key)",
    "result": "NULL",
    "reason": "NULL",
    "cause": "NULL",
    "finished_at": "NULL",
}
_ENDED = {"group": "group_name", "worker_id": "NULL", "claimed_at": "NULL", "claim_expires_at": "NULL"}
LIVE_FIELDS = ", ".join(_LIVE.get(field, field) for field in JobRow._fields)
ENDED_FIELDS = ", ".join(_ENDED.get(field, field) for field in JobRow._fields)

GET_LIVE = Statement(f"SELECT {LIVE_FIELDS} FROM rota_jobs WHERE id = ? AND queue = ?")
GET_ENDED = Statement(f"SELECT {ENDED_FIELDS} FROM rota_ended_jobs WHERE id = ? AND queue = ?")


def get(now: int, handle: Handle, job_id: int) -> Steps[JobRow | None]:
    """Return a job in any state."""
    line = yield from find_line(handle)
    return None if line is None else (yield from read_job(line, job_id))


def read_job(line: Line, job_id: int) -> Steps[JobRow | None]:
    """Return a job in any state."""
    for statement in (GET_LIVE, GET_ENDED):
        for row in (yield statement, (job_id, line.queue)):
            return JobRow._make(row)
    return None


def jobs(now: int, handle: Handle, selected: JobFilter, limit: int, after: int | None) -> Steps[list[JobRow]]:
    """Return the selected jobs with an id above ``after``, lowest first."""
    line = yield from find_line(handle)
    if line is None:
        return []
    has_few = False
    if selected.group is not None:
        ((has_few,),) = yield GROUP_HAS_FEW, (line.queue, selected.group)
    elif selected.state in (None, "pending"):
        ((has_few,),) = yield HAS_FEW, (line.queue,)
    found = []
    for statement in listing(selected, only_ids=False, has_few=bool(has_few)):
        rows = yield statement, (line.queue, -1 if after is None else after, limit, *selected)
        found.append([JobRow._make(row) for row in rows])
    return [*merge(*found, key=lambda job: job.id)][:limit]


def horizon(now: int, handle: Handle, after: int | None) -> Steps[int | None]:
    """Return the id at which a search that no index helps has to end."""
    line = yield from find_line(handle)
    if line is None:
        return None
    ((has_few,),) = yield HAS_FEW, (line.queue,)
    ((end,),) = yield HORIZON, (line.queue, -1 if after is None else after, has_few)
    found: int | None = end
    return found


def find(now: int, handle: Handle, selected: JobFilter, limit: int, after: int | None) -> Steps[list[int]]:
    """Return the ids of the selected jobs, lowest first."""
    line = yield from find_line(handle)
    found: list[int] = []
    if line is not None:
        for statement in listing(selected, only_ids=True):
            rows = yield statement, (line.queue, -1 if after is None else after, limit, *selected)
            found += [id for (id,) in rows]
    return sorted(found)[:limit]


# The ids of all live jobs of a queue, some of them twice.
_LIVE_IDS = """SELECT id FROM rota_jobs WHERE turn IS NOT NULL AND queue = ?1
    UNION ALL SELECT id FROM rota_jobs WHERE valid_until IS NOT NULL AND queue = ?1
    UNION ALL SELECT id FROM rota_jobs WHERE expires_at IS NOT NULL AND queue = ?1
    UNION ALL SELECT j.id FROM rota_groups AS g CROSS JOIN rota_jobs AS j ON j.group_number = g.id WHERE g.queue = ?1"""
# A look at so many entries of an index costs a few milliseconds.
FEW = 3 * rules.COUNT_LIMIT
HAS_FEW = Statement(f"SELECT count(*) <= {FEW} FROM ({_LIVE_IDS} LIMIT {FEW + 1})")
_ENDS = " UNION ALL ".join(
    f"""SELECT * FROM (SELECT id FROM {jobs} AND id > ?2 ORDER BY id LIMIT 1 OFFSET {rules.SEARCH_LIMIT - 1})"""
    for jobs in (
        "rota_jobs WHERE NOT ?3",
        "rota_ended_jobs INDEXED BY rota_ended_jobs_state WHERE queue = ?1 AND state = 'done'",
        "rota_ended_jobs INDEXED BY rota_ended_jobs_state WHERE queue = ?1 AND state = 'dead'",
    )
)
# The jobs of all queues count, unless indexes have those of this queue.
HORIZON = Statement(f"SELECT min(id) FROM ({_ENDS})")
GROUP_HAS_FEW = Statement(
    f"""SELECT count(*) <= {rules.COUNT_LIMIT} FROM (SELECT 1 FROM rota_jobs
        WHERE group_number = (SELECT id FROM rota_groups WHERE queue = ? AND name = ?) LIMIT {rules.COUNT_LIMIT + 1})"""
)
_CONDITIONS = {
    "state": "state = ?4",
    "group": "group_name = ?5",
    "name": "name = ?6",
    "reason": "reason = ?7",
    "cause": "cause = ?8",
    "since": "finished_at >= ?9",
    "until": "finished_at < ?10",
    "error": "(instr(last_error, ?11) OR instr(cause, ?11))",
    "last": "id <= ?12",
}
# All causes of a queue, each found by the index.
_CAUSES = """WITH RECURSIVE causes (cause) AS (
    SELECT (SELECT min(cause) FROM rota_ended_jobs WHERE cause IS NOT NULL AND queue = ?1)
    UNION ALL
    SELECT (SELECT min(cause) FROM rota_ended_jobs WHERE cause IS NOT NULL AND queue = ?1 AND cause > c.cause)
    FROM causes AS c WHERE c.cause IS NOT NULL) SELECT cause FROM causes"""
# Where dead jobs are found if a filter has these fields. The first one of them decides, because it leaves the fewest.
_DEAD = {
    "group": "INDEXED BY rota_ended_jobs_group WHERE cause IS NOT NULL AND group_name IS NOT NULL AND queue = ?1",
    "since": f"INDEXED BY rota_ended_jobs_died WHERE cause IS NOT NULL AND queue = ?1 AND cause IN ({_CAUSES})",
    "cause": "INDEXED BY rota_ended_jobs_cause WHERE cause IS NOT NULL AND queue = ?1",
    "state": "INDEXED BY rota_ended_jobs_state WHERE queue = ?1",
}
_UNUSED = " AND ".join(f"?{number} IS ?{number}" for number in range(4, 4 + len(JobFilter._fields)))


@lru_cache(256)
def _listing(given: tuple[str, ...], state: State | None, only_ids: bool, has_few: bool) -> tuple[Statement, ...]:
    live = _CONDITIONS | {"group": "group_number = (SELECT id FROM rota_groups WHERE queue = ?1 AND name = ?5)"}
    if state is not None:
        live["state"] = IS_PENDING if state == "pending" else _IS_PROCESSING

    def statement(fields: str, jobs: str, conditions: dict[str, str]) -> Statement:
        where = " AND ".join([f"id > ?2 AND {_UNUSED}", *(conditions[name] for name in given)])
        return Statement(f"SELECT {'id' if only_ids else fields} FROM {jobs} AND {where} ORDER BY id LIMIT ?3")

    statements = []
    # Without the unary plus, SQLite would sort all jobs of the queue.
    if state in (None, "pending", "processing"):
        source = "WHERE +queue = ?1"
        if has_few and "group" in given:
            source = "INDEXED BY rota_jobs_grouped WHERE queue = ?1"
        elif has_few:
            source = f"{source} AND id IN ({_LIVE_IDS})"
        statements.append(statement(LIVE_FIELDS, f"rota_jobs {source}", live))
    for ended in ("done", "dead"):
        if state in (None, ended):
            fields = (*given, "state") if ended == "dead" else ("state",)
            source = next(source for field, source in _DEAD.items() if field in fields)
            source = f"{source} AND state = '{ended}'"
            statements.append(statement(ENDED_FIELDS, f"rota_ended_jobs {source}", _CONDITIONS))
    return tuple(statements)


def listing(selected: JobFilter, *, only_ids: bool, has_few: bool = False) -> tuple[Statement, ...]:
    """Return the statements that select jobs, with the values: queue, after, limit, and the fields of the filter.

    If a queue or the selected group has few jobs, indexes find them faster than reading the jobs of all queues by id.
    """
    given = tuple(name for name, value in selected._asdict().items() if value is not None)
    return _listing(given, selected.state, only_ids, has_few)


def find_key(now: int, handle: Handle, key: str) -> Steps[int | None]:
    """Return the job that has a key."""
    line = yield from find_line(handle)
    taken = None if line is None else (yield from find_taken(now, line, key))
    return None if taken is None else taken[0]
