"""The search box in the header."""

from __future__ import annotations

from typing import NamedTuple

from starlette.responses import RedirectResponse, Response

from rota.records import SearchResult
from rota.web.context import Context, Page

_MAX_MATCHES = 100


class Match(NamedTuple):
    """A row of the search results."""

    label: str
    queue: str
    url: str


async def search(context: Context) -> Page | Response:
    """Look up a job ID, unique key, group or queue, and redirect if there is exactly one match."""
    text = (context.name("q") or "").strip()
    matches = [_match(context, text, result) for result in await context.store.search(text)] if text else []
    if text in await context.store.queues():
        matches.insert(0, Match(f"Queue {text}", text, context.url("/queues/detail", queue=text)))
    if len(matches) == 1:
        return RedirectResponse(matches[0].url, 303)
    values = {"matches": matches[:_MAX_MATCHES], "total": len(matches)}
    return Page("search.html", f"Search results for “{text}”", values, auto_refresh=False)


def _match(context: Context, text: str, result: SearchResult) -> Match:
    if result.job is None:
        return Match(f"Group {text}", result.queue, context.url("/jobs", queue=result.queue, group=text))
    return Match(f"Job #{result.job}", result.queue, context.url(f"/jobs/{result.job}", queue=result.queue))
