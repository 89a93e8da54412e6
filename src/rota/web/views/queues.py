"""The queue list, a queue's metrics, and its groups."""

from __future__ import annotations

from typing import Any

from starlette.exceptions import HTTPException

from rota import AsyncStore
from rota.admin._async.workers import has_worker
from rota.records import Limit
from rota.utils.formatting import format_count
from rota.web.context import PAGE_SIZE, Context, Page
from rota.web.health import load_health
from rota.web.series import Series

_WEEK_MINUTES = 7 * 24 * 60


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
    if not await _exists(store, name):
        raise HTTPException(404, f"Queue {name} does not exist: it has no jobs, options, workers or recent activity.")
    values = {
        "queue": name,
        "stats": await store.queue(name).stats(),
        "limits": _describe_limits(await store.queue(name).options(), await store.limits()),
        "has_worker": await has_worker(store.queue(name), await store.workers(), context.now),
        "series": Series(await store.metrics(name, minutes=time_range.minutes), time_range, context.now),
        "tasks": await store.metric_totals(name, minutes=time_range.minutes, by_task=True),
        "allowed": await context.allowed("pause", "resume", "configure"),
    }
    return Page("queue.html", name, values)


async def _exists(store: AsyncStore, name: str) -> bool:
    """An empty queue leaves no trace of its own, but an operator may just have emptied it."""
    if name in await store.queues() or await store.metrics(name, minutes=_WEEK_MINUTES):
        return True
    return any(entry.queue == name for entry in await store.audit_log())


def _describe_limits(options: dict[str, Any], shared: list[Limit]) -> list[str]:
    def describe(max_running: int | None, rate: str | None) -> str:
        return " and ".join(filter(None, [f"{format_count(max_running)} running" if max_running else None, rate]))

    per_group = describe(None if options["ordered"] else options["max_running_per_group"], options["rate_per_group"])
    limits = [
        describe(options["max_running"], options["rate"]),
        "ordered groups" if options["ordered"] else "",
        per_group and f"{per_group} per group",
        *(
            f"shared limit {each.name} ({describe(each.max_running, each.rate) or 'none'})"
            for each in shared
            if each.name in options["limits"]
        ),
    ]
    return list(filter(None, limits))


async def group_list(context: Context) -> Page:
    """List a queue's groups."""
    name, paused = context.required_name("queue"), bool(context.text("paused"))
    groups = await context.store.queue(name).groups(paused=paused, limit=PAGE_SIZE + 1, after=context.name("after"))
    values = {
        "queue": name,
        "paused": paused,
        "stats": await context.store.queue(name).stats(),
        "allowed": await context.allowed("pause", "resume"),
        "groups": groups[:PAGE_SIZE],
        "cursor": groups[PAGE_SIZE - 1].name if len(groups) > PAGE_SIZE else None,
    }
    return Page("groups.html", f"Groups in {name}", values)
