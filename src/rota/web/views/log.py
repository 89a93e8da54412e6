"""What people have done, on this page and with the command."""

from __future__ import annotations

from rota.web.frame import Context, Page
from rota.web.views.jobs import PAGE


async def log(context: Context) -> Page:
    """List the actions, newest first."""
    found = await context.store.audit_log(limit=PAGE + 1, before=context.number("after"))
    values = {"actions": found[:PAGE], "next": found[PAGE - 1].id if len(found) > PAGE else None}
    return Page("log.html", "Log", values)
