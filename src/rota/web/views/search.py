"""The search box in the header."""

from __future__ import annotations

import re
from typing import NamedTuple

from starlette.responses import RedirectResponse, Response

from rota.client.selection import Selection
from rota.records import SearchResult
from rota.web.context import Context, Page
from rota.web.payloads import Redactor
from rota.web.views.jobs import Row, read_rows

_MAX_MATCHES = 100
_MAX_SEARCHED_QUEUES = 100
_MAX_LONG_QUEUES = 5


class Match(NamedTuple):
    """A row of the search results."""

    label: str
    queue: str
    url: str


async def search(context: Context) -> Page | Response:
    """Look up a job ID, unique key, group or queue, and redirect if there is exactly one match.

    If there is none, search the arguments of recent jobs, which include Celery's task IDs.
    """
    text = (context.name("q") or "").strip()
    matches = [_match(context, text, result) for result in await context.store.search(text)] if text else []
    # Pages print IDs as "#113".
    if (number := re.fullmatch(r"#\s*([0-9]{1,18})", text)) and (job := await context.store.get_job(int(number[1]))):
        matches.insert(0, _match(context, text, SearchResult(job.queue, job.id)))
    queues = await context.store.queues()
    if text in queues:
        matches.insert(0, Match(f"Queue {text}", text, context.url("/queues/detail", queue=text)))
    if len(matches) == 1:
        return RedirectResponse(matches[0].url, 303)
    rows, unfinished = await _search_arguments(context, queues, text) if text and not matches else ([], {})
    if number and not (matches or rows):
        return RedirectResponse(context.url(f"/jobs/{number[1]}"), 303)  # That page says what became of the job.
    values = {
        "text": text,
        "matches": matches[:_MAX_MATCHES],
        "rows": rows[:_MAX_MATCHES],
        "total": len(matches) + len(rows),
        "unfinished": unfinished,
    }
    return Page("search.html", f"Search results for “{text}”", values, auto_refresh=False)


async def _search_arguments(context: Context, queues: list[str], text: str) -> tuple[list[Row], dict[str, int | None]]:
    """Return the matches, newest first, and a cursor for each queue that was not searched to its end."""
    filters, redactor = {"selection": Selection(None), "newest_first": True}, Redactor(context.dashboard.redactors)
    rows: list[Row] = []
    unfinished: dict[str, int | None] = {}
    for index, name in enumerate(queues):
        if index >= _MAX_SEARCHED_QUEUES or len(unfinished) >= _MAX_LONG_QUEUES:
            unfinished[name] = None
            continue
        found, cursor = await read_rows(context.store.queue(name), filters, None, redactor, text)
        rows += found
        if cursor is not None:
            unfinished[name] = cursor
    return sorted(rows, key=lambda row: -row.job.id), unfinished


def _match(context: Context, text: str, result: SearchResult) -> Match:
    if result.job is None:
        return Match(f"Group {text}", result.queue, context.url("/jobs", queue=result.queue, group=text))
    return Match(f"Job #{result.job}", result.queue, context.url(f"/jobs/{result.job}", queue=result.queue))
