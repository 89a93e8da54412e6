"""The workers, and what each of them runs."""

from __future__ import annotations

from markupsafe import Markup

from rota.client._async.store import AsyncStore
from rota.web.frame import Context, Page
from rota.web.texts import counted

_MOST_QUEUES = 8


async def workers(context: Context) -> Page:
    """List the workers: those that were lost first, then the others by host."""
    found = sorted(await context.store.workers(), key=lambda worker: (not worker.lost, worker.host, worker.id))
    running = sum(not worker.lost for worker in found)
    lost = len(found) - running
    title = f"{counted(running, 'worker')}{f', {lost} lost' if lost else ''}" if found else "No workers"
    # An idle worker is as good as a busy one, so both are shown.
    values = {"workers": found, "most_queues": _MOST_QUEUES}
    return Page("workers.html", title, values)


async def find_missing_worker(store: AsyncStore, queue: str) -> str | None:
    """Return how to start a worker if none takes jobs from this queue."""
    if any(queue in worker.queues and not worker.lost for worker in await store.workers()):
        return None
    text = "No worker takes jobs from {}. Start one: <code><span>rota run YOUR_MODULE</span></code>"
    return Markup(text).format(queue)
