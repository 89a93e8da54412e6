"""The queue list, a queue's metrics, and its groups."""

from __future__ import annotations

from rota.admin._async.workers import has_worker
from rota.web.context import PAGE_SIZE, Context, Page
from rota.web.health import load_health
from rota.web.series import Series


async def queue_list(context: Context) -> Page:
    """List the queues by name."""
    after = context.name("after") or ""
    health = await context.cached("queues", lambda: load_health(context.store, context.now))
    queues = [queue for queue in health.queues if queue.name > after]
    cursor = queues[PAGE_SIZE - 1].name if len(queues) > PAGE_SIZE else None
    return Page("queues.html", "Queues", {"queues": queues[:PAGE_SIZE], "cursor": cursor})


async def queue_detail(context: Context) -> Page:
    """Show a queue's counts, charts and tasks."""
    store, name, time_range = context.store, context.required_name("queue"), context.time_range
    values = {
        "queue": name,
        "stats": await store.queue(name).stats(),
        "has_worker": await has_worker(store.queue(name), await store.workers(), context.now),
        "series": Series(await store.metrics(name, minutes=time_range.minutes), time_range, context.now),
        "tasks": await store.metric_totals(name, minutes=time_range.minutes, by_task=True),
        "allowed": await context.allowed("pause", "resume", "configure"),
    }
    return Page("queue.html", name, values)


async def group_list(context: Context) -> Page:
    """List a queue's groups."""
    name, paused = context.required_name("queue"), bool(context.text("paused"))
    groups = await context.store.queue(name).groups(paused=paused, limit=PAGE_SIZE + 1, after=context.name("after"))
    values = {
        "queue": name,
        "paused": paused,
        "allowed": await context.allowed("pause", "resume"),
        "groups": groups[:PAGE_SIZE],
        "cursor": groups[PAGE_SIZE - 1].name if len(groups) > PAGE_SIZE else None,
    }
    return Page("groups.html", f"Groups in {name}", values)
