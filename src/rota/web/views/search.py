"""The search box in the header."""

from __future__ import annotations

import re
from typing import NamedTuple

from starlette.responses import RedirectResponse, Response

from rota.admin._async.audit import find_removal
from rota.admin.status import missing_status
from rota.client.selection import Selection
from rota.records import SearchResult, SearchResults
from rota.web.context import Context, Page
from rota.web.payloads import Redactor
from rota.web.views.jobs import Listing, Row, read_rows

_MAX_MATCHES = 100


class Match(NamedTuple):
    """A row of the search results."""

    label: str
    queue: str
    url: str


async def search(context: Context) -> Page | Response:
    """Look up a job ID, unique key, group or queue, and redirect if there is exactly one match.

    If there is none, search the arguments of each queue's newest jobs, which include Celery's task IDs. The page links
    to the rest of either search, so that its own cost does not grow with the store.
    """
    text, after = (context.name("q") or "").strip(), context.integer("after")
    # Pages print IDs as "#113".
    number = re.fullmatch(r"#?\s*([0-9]{1,18})", text)
    job_id, is_only_id = int(number[1]) if number else None, text.startswith("#")
    if job_id is not None and is_only_id and (job := await context.store.get_job(job_id)):
        results = SearchResults([SearchResult(job.queue, job.id)])
    else:
        results = await context.store.search(text, after=after) if text else SearchResults()
    missing_id = None if any(result.job == job_id for result in results) else job_id
    removal = None if missing_id is None else await find_removal(context.store, missing_id)
    matches = [_match(context, text, result) for result in results]
    queues = await context.store.queues()
    if text in queues:
        matches.insert(0, Match(f"Queue {text}", text, context.url("/queues/detail", queue=text)))
    if len(matches) == 1 and not removal and results.next is None:
        return RedirectResponse(matches[0].url, 303)
    rows, unfinished = (
        await _search_arguments(context, queues, text) if text and not matches and after is None else ([], {})
    )
    # A bare number that the store knows nothing about is more likely an argument, such as an order's number.
    if number and (is_only_id or removal) and not (matches or rows):
        return RedirectResponse(context.url(f"/jobs/{job_id}"), 303)  # That page says what became of the job.
    values = {
        "text": text,
        "missing_id": missing_id,
        "fate": missing_status(removal).label.lower() if removal else "not found",
        "matches": matches[:_MAX_MATCHES],
        "rows": rows[:_MAX_MATCHES],
        "total": len(matches) + len(rows),
        "unfinished": unfinished,
        "cursor": results.next,
    }
    return Page("search.html", f"Search results for “{text}”", values, auto_refresh=False)


async def _search_arguments(context: Context, queues: list[str], text: str) -> tuple[list[Row], dict[str, int]]:
    """Return the matches, newest first, and a cursor for each queue whose search has stopped early."""
    redactor = Redactor(context.dashboard.redactors)
    listing = Listing(Selection(None, search=text, reader=redactor), redactor)
    rows: list[Row] = []
    unfinished: dict[str, int] = {}
    for name in queues:
        found, cursor = await read_rows(context.store.queue(name), listing, None)
        rows += found
        if cursor is not None:
            unfinished[name] = cursor
    return sorted(rows, key=lambda row: -row.job.id), unfinished


def _match(context: Context, text: str, result: SearchResult) -> Match:
    if result.job is None:
        return Match(f"Group {text}", result.queue, context.url("/jobs", queue=result.queue, group=text))
    return Match(f"Job #{result.job}", result.queue, context.url(f"/jobs/{result.job}", queue=result.queue))
