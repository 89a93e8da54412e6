"""The batch list."""

from __future__ import annotations

from contextlib import suppress

from rota.admin.status import Status
from rota.records import BatchStats
from rota.web.context import Context, Page

_PAGE_SIZE = 25  # Each row costs a query.


async def batch_list(context: Context) -> Page:
    """List the batches and their progress, newest first."""
    batches = await context.store.batches(limit=_PAGE_SIZE + 1, after=context.integer("after"))
    rows = []
    for batch in batches[:_PAGE_SIZE]:
        with suppress(LookupError):  # Deleted since it was listed.
            stats = await batch.stats()
            rows.append((batch, stats, _status(stats)))
    values = {
        "rows": rows,
        "cursor": batches[_PAGE_SIZE - 1].id if len(batches) > _PAGE_SIZE else None,
        "allowed": await context.allowed("batch"),
    }
    return Page("batches.html", "Batches", values)


def _status(stats: BatchStats) -> Status:
    if stats.callback is not None:
        return Status("Finished", "warning" if stats.dead else "success", "Callback enqueued")
    if stats.finished_at is not None:
        return Status("Cancelled", "neutral", "The callback will not run")
    if stats.dead and stats.when == "done":
        return Status("Blocked", "danger", "Retry its dead jobs")
    return Status("In progress", "info")
