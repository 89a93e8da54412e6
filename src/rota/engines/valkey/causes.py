"""Dead jobs by cause (D2)."""

from __future__ import annotations

from rota.core import rules
from rota.core.models import ErrorGroupRow, JobFilter
from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey.diagnostics import read_clock
from rota.engines.valkey.queries import get, write_filter

LIST_DEATHS = Statement("list_deaths")
FIRST_DEATH = Statement("first_death")


def failures(now: int | None, prefix: str, selected: JobFilter, limit: int) -> Steps[list[ErrorGroupRow]]:
    """Group the selected dead jobs by cause, the most frequent first."""
    rows: list[ErrorGroupRow] = []
    cause = b""
    for _ in range(rules.CAUSE_LIMIT):
        deaths: list[tuple[int, int]] = []
        last, looked_at = b"", 0
        while True:
            cause, *found = yield LIST_DEATHS, (prefix, now, *write_filter(selected), cause, last)
            if not cause:
                return sorted(rows, key=lambda row: (-row.jobs, row.cause))[:limit]
            last, count, *values = found
            looked_at += count
            deaths += zip(values[::2], values[1::2], strict=True)
            if not last or looked_at > rules.COUNT_LIMIT:
                break
        if deaths:
            rows.append((yield from _describe(now, prefix, cause.decode(), deaths, looked_at > rules.COUNT_LIMIT)))
    return sorted(rows, key=lambda row: (-row.jobs, row.cause))[:limit]


def _describe(
    now: int | None, prefix: str, cause: str, deaths: list[tuple[int, int]], capped: bool
) -> Steps[ErrorGroupRow]:
    """Return a cause, from its deaths with the last one first."""
    last_at, example = deaths[0]
    first_at, _ = (yield FIRST_DEATH, (prefix, now, cause)) if capped else deaths[-1]
    job = yield from get(now, prefix, example)
    minutes = rules.count_minutes([at for at, _ in deaths], (yield from read_clock(now)), capped=capped)
    error = (job and job.last_error) or cause
    return ErrorGroupRow(cause, min(len(deaths), rules.COUNT_LIMIT), capped, first_at, last_at, example, error, minutes)
