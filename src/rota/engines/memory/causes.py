"""Dead jobs by cause (D2)."""

from __future__ import annotations

from rota.core import rules
from rota.core.models import ErrorGroupRow, JobFilter
from rota.engines.memory.line import Line
from rota.engines.memory.queries import is_selected


def failures(line: Line, now: int, selected: JobFilter, limit: int) -> list[ErrorGroupRow]:
    """Group the selected dead jobs by cause, the most frequent first."""
    deaths: dict[str, list[tuple[int, int]]] = {}
    for number, ended in line.ended.items():
        if ended.cause is not None and is_selected(line, number, selected._replace(name=None, reason=None, error=None)):
            deaths.setdefault(ended.cause, []).append((ended.at, number))
    rows = []
    for cause in sorted(deaths)[: rules.CAUSE_LIMIT]:
        first, *_ = died = sorted(deaths[cause])
        looked_at = [death for death in died[-rules.COUNT_LIMIT :] if is_selected(line, death[1], selected)]
        if looked_at:
            first_at = (first if is_selected(line, first[1], selected) else looked_at[0])[0]
            last_at, example = looked_at[-1]
            error = line.ended[example].job.last_error or cause
            capped = len(died) > rules.COUNT_LIMIT
            found = [at for at, number in died if is_selected(line, number, selected)]
            minutes = rules.count_minutes(found, now, capped=capped)
            rows.append(ErrorGroupRow(cause, len(looked_at), capped, first_at, last_at, example, error, minutes))
    return sorted(rows, key=lambda row: (-row.jobs, row.cause))[:limit]
