"""Dead jobs by cause (D2)."""

from __future__ import annotations

from rota.core import rules
from rota.core.models import ErrorGroupRow, JobFilter
from rota.engines.base.statements import Statement, Steps

NOW = Statement("SELECT {schema}.clock(%s)")
FAILURES = Statement("SELECT * FROM {schema}.failures(%s, %s, %s, %s, %s, %s, %s, %s, %s, %s)")


def failures(now: int | None, queue: str, selected: JobFilter, limit: int) -> Steps[list[ErrorGroupRow]]:
    ((read_at,),) = yield NOW, (now,)
    _, *filters, _ = selected
    rows = yield FAILURES, (queue, *filters, rules.first_minute(read_at, rules.SHOWN_MINUTES), limit)
    return [ErrorGroupRow._make(row) for row in rows]
