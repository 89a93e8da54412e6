"""Dead jobs by cause (D2). An index leads from one cause to the next, and the cost for each of them is limited."""

from __future__ import annotations

from functools import cache
from typing import Any, NamedTuple

from rota.core import rules
from rota.core.models import ErrorGroupRow, JobFilter
from rota.core.units import LIMIT
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite.lines import Handle
from rota.engines.sqlite.options import find_line


class Statements(NamedTuple):
    """The statements for one kind of filter.

    Their values are queue, group, cause, since, until, name, reason, error, the beginning of the first minute,
    and how many jobs to count in each minute.
    """

    causes: Statement
    look: Statement
    """How many jobs with a cause were looked at and how many of them match, and when the first and the last died."""
    example: Statement
    """The job that died last. ``since`` is the time of its death."""
    minutes: Statement


_MATCHES = {
    "name": "coalesce(name = ?6, 0)",
    "reason": "reason = ?7",
    "error": "(instr(last_error, ?8) OR instr(cause, ?8)) > 0",
}


@cache
def statements(*given: str) -> Statements:
    """Return the statements for a filter with these fields."""
    jobs = "rota_ended_jobs WHERE cause IS NOT NULL AND queue = ?1"
    if "group" in given:
        jobs += " AND group_name IS NOT NULL AND group_name = ?2"
    matches = " AND ".join(condition for field, condition in _MATCHES.items() if field in given) or "1"
    died = f"{jobs} AND cause = ?3 AND finished_at >= ?4 AND finished_at < ?5"
    in_minute = f"""{jobs} AND cause = ?3 AND finished_at >= max(?4, ?9 + number * {rules.MINUTE})
        AND finished_at < min(?5, ?9 + (number + 1) * {rules.MINUTE})"""
    # Each statement has all values.
    values = " AND ".join(f"?{number} IS ?{number}" for number in range(1, 11))
    return Statements(
        Statement(
            f"""WITH RECURSIVE causes (cause) AS (
                SELECT (SELECT cause FROM {jobs} ORDER BY cause LIMIT 1)
                UNION ALL
                SELECT (SELECT cause FROM {jobs} AND cause > c.cause ORDER BY cause LIMIT 1)
                FROM causes AS c WHERE c.cause IS NOT NULL)
            SELECT cause FROM causes WHERE cause IS NOT NULL AND {values} LIMIT {rules.CAUSE_LIMIT}"""
        ),
        Statement(
            f"""SELECT count(*), sum(matches),
                coalesce((SELECT iif({matches}, finished_at, NULL) FROM {died} ORDER BY finished_at LIMIT 1),
                    min(iif(matches, finished_at, NULL))),
                max(iif(matches, finished_at, NULL))
            FROM (SELECT finished_at, {matches} AS matches FROM {died} ORDER BY finished_at DESC
                LIMIT {rules.COUNT_LIMIT + 1}) WHERE {values}"""
        ),
        Statement(
            f"SELECT id, last_error FROM {died} AND finished_at = ?4 AND {matches} AND {values} ORDER BY id DESC LIMIT 1"
        ),
        Statement(
            f"""WITH RECURSIVE minutes (number) AS (
                SELECT 0 UNION ALL SELECT number + 1 FROM minutes WHERE number < {rules.SHOWN_MINUTES - 1})
            SELECT (SELECT coalesce(sum(matches), 0)
                FROM (SELECT {matches} AS matches FROM {in_minute} LIMIT ?10))
            FROM minutes WHERE {values}"""
        ),
    )


CAUSES, LOOK, EXAMPLE, MINUTES = statements()


def failures(now: int, handle: Handle, selected: JobFilter, limit: int) -> Steps[list[ErrorGroupRow]]:
    """Group the selected dead jobs by cause, the most frequent first."""
    line = yield from find_line(handle)
    if line is None:
        return []
    others = selected.name, selected.reason, selected.error
    use = statements(*(field for field, value in selected._asdict().items() if value is not None))
    since = -LIMIT if selected.since is None else selected.since
    until = LIMIT + 1 if selected.until is None else selected.until
    filters = since, until, *others, rules.first_minute(now, rules.SHOWN_MINUTES)
    names: list[Any] = [selected.cause]
    if selected.cause is None:
        rows = yield use.causes, (line.queue, selected.group, None, *filters, None)
        names = [cause for (cause,) in rows]
    found = []
    for cause in names:
        ((looked_at, jobs, first_at, last_at),) = yield use.look, (line.queue, selected.group, cause, *filters, None)
        if jobs:
            found.append((-min(jobs, rules.COUNT_LIMIT), cause, looked_at > rules.COUNT_LIMIT, first_at, last_at))
    shown = []
    for jobs, cause, capped, first_at, last_at in sorted(found)[:limit]:
        most = rules.MINUTE_COUNT_LIMIT if capped else -1
        values = line.queue, selected.group, cause, *filters, most
        minutes = [deaths for (deaths,) in (yield use.minutes, values)]
        ((example, error),) = yield use.example, (*values[:3], last_at, *values[4:])
        shown.append(ErrorGroupRow(cause, -jobs, capped, first_at, last_at, example, error, minutes))
    return shown
