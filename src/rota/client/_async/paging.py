"""Reading many jobs without holding many large payloads at once."""

from __future__ import annotations

from collections.abc import AsyncIterator

from rota.client._async import runtime
from rota.client.context import QueueContext
from rota.core import rules
from rota.core.models import JobFilter, JobRow

FIRST_PAGE_SIZE = 10
_MAX_PAGE_CHARACTERS = 4_000_000


async def scan(
    context: QueueContext, where: JobFilter, limit: int, after: int | None = None, newest_first: bool = False
) -> AsyncIterator[JobRow]:
    """Yield up to `limit` matching jobs, reading as many pages as that takes."""
    session, size = context.session, FIRST_PAGE_SIZE
    while limit > 0:
        session.check_open()
        arguments = where, min(limit, size), after, newest_first
        rows, after = await runtime.call(session.engine, context.engine.list_jobs, *arguments)
        for row in rows:
            yield row
        if after is None:
            return
        limit, size = limit - len(rows), page_size(rows, rules.CHUNK_SIZE) if rows else size


def page_size(rows: list[JobRow], maximum: int) -> int:
    """Return how many jobs like these can be read at once without using much memory."""
    sizes = [len(row.payload) + len(row.result or "") for row in rows if isinstance(row.payload, str)]
    return max(min(_MAX_PAGE_CHARACTERS // (max(sizes, default=0) + 1), maximum), 1)
