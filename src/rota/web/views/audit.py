"""The audit log."""

from __future__ import annotations

from rota.web.context import PAGE_SIZE, Context, Page


async def audit_log(context: Context) -> Page:
    """List the changes made through the dashboard and the CLI, newest first."""
    entries = await context.store.audit_log(limit=PAGE_SIZE + 1, after=context.integer("after"))
    cursor = entries[PAGE_SIZE - 1].id if len(entries) > PAGE_SIZE else None
    return Page("audit.html", "Audit log", {"entries": entries[:PAGE_SIZE], "cursor": cursor})
