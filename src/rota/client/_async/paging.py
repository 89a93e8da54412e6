"""Reading many jobs without holding many large payloads at once."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from typing import NamedTuple

from rota.client._async import runtime
from rota.client.bound_queue import BoundQueue
from rota.model import rules
from rota.model.rows import JobRow, RowFilter
from rota.records import JobRecord

FIRST_PAGE_SIZE = 10
_MAX_PAGE_CHARACTERS = 4_000_000
_SAMPLE_PAGE_SIZE = 100
_MAX_SAMPLE_CHARACTERS = 16_000_000
_MAX_SEARCHED_JOBS = 2_000


class Page(NamedTuple):
    """What a bounded scan has found. It can be short or empty although more matches follow."""

    jobs: list[JobRecord]
    next: int | None
    """The `after` of the next page, or `None` on the last page."""


async def scan(
    context: BoundQueue, where: RowFilter, limit: int, after: int | None = None, newest_first: bool = False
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


async def page(
    context: BoundQueue,
    where: RowFilter,
    limit: int,
    after: int | None = None,
    newest_first: bool = False,
    *,
    search: str | None = None,
) -> Page:
    """Return up to `limit` (at least 1) matching jobs, at a cost that does not grow with the queue.

    This examines about 20,000 jobs at most, or 2,000 to `search` their encoded payloads for a text in any case.
    """
    context.session.check_open()
    if search:
        rows, cursor = await sample(context, where, _MAX_SEARCHED_JOBS, after, newest_first)
        # Celery's messages are stored with JSON's escapes for all non-ASCII characters.
        spellings = {search.casefold(), json.dumps(search)[1:-1].casefold()}
        rows = [row for row in rows if any(text in str(row.payload).casefold() for text in spellings)]
    else:
        # The extra row shows whether there is another page.
        arguments = where, limit + 1, after, newest_first
        rows, cursor = await runtime.call(context.session.engine, context.engine.list_jobs, *arguments)
    return Page([context.record(row) for row in rows[:limit]], rows[limit - 1].id if len(rows) > limit else cursor)


async def sample(
    context: BoundQueue, where: RowFilter, limit: int, after: int | None, newest_first: bool
) -> tuple[list[JobRow], int | None]:
    """Like the engine's `list_jobs`, but also stop early if the payloads or results are large."""
    context.session.check_open()
    found: list[JobRow] = []
    characters, size = 0, FIRST_PAGE_SIZE
    while len(found) < limit and characters < _MAX_SAMPLE_CHARACTERS:
        arguments = where, size, after, newest_first
        rows, after = await runtime.call(context.session.engine, context.engine.list_jobs, *arguments)
        found += rows
        characters += sum(len(str(row.payload)) + len(str(row.result or "")) for row in rows)
        if after is None or len(rows) < size:
            break
        size = min(page_size(rows, _SAMPLE_PAGE_SIZE), limit - len(found))
    return found, after


def page_size(rows: list[JobRow], maximum: int) -> int:
    """Return how many jobs like these can be read at once without using much memory."""
    sizes = [len(row.payload) + len(row.result or "") for row in rows if isinstance(row.payload, str)]
    return max(min(_MAX_PAGE_CHARACTERS // (max(sizes, default=0) + 1), maximum), 1)
