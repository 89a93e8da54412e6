"""The worker list."""

from __future__ import annotations

from rota.admin._async.workers import current_workers
from rota.web.context import Context, Page


async def worker_list(context: Context) -> Page:
    """List the workers and their running jobs, lost workers first."""
    workers = sorted(await current_workers(context.store), key=lambda worker: (not worker.lost, worker.host, worker.id))
    return Page("workers.html", "Workers", {"workers": workers})
