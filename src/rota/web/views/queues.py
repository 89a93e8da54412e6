"""The queue list, a queue's metrics, and its groups."""

from __future__ import annotations

from typing import Any

from starlette.exceptions import HTTPException

from rota import AsyncStore
from rota.admin._async.workers import has_worker
from rota.client._async.fleet import find_conflict
from rota.records import Group, Limit
from rota.utils.formatting import format_count
from rota.web.context import PAGE_SIZE, Context, Page
from rota.web.health import load_health
from rota.web.series import Series

_WEEK_MINUTES = 7 * 24 * 60
_GROUP_TABS = ("largest", "paused", "limits")


async def queue_list(context: Context) -> Page:
    """List the queues by name."""
    after = context.name("after") or ""
    health = await context.cached("queues", lambda: load_health(context.store, context.now))
    queues = [queue for queue in health.queues if queue.name > after]
    cursor = queues[PAGE_SIZE - 1].name if len(queues) > PAGE_SIZE else None
    values = {
        "queues": queues[:PAGE_SIZE],
        "cursor": cursor,
        "pause": health.pause,
        "running": sum(queue.summary.running for queue in health.queues),
        "allowed": await context.allowed("pause", "resume"),
    }
    return Page("queues.html", "Queues", values)


async def queue_detail(context: Context) -> Page:
    """Show a queue's counts, charts and tasks."""
    store, name, time_range = context.store, context.required_name("queue"), context.time_range
    if not await _exists(store, name):
        raise HTTPException(404, f"Queue {name} does not exist: it has no jobs, options, workers or recent activity.")
    values = {
        "queue": name,
        "stats": await store.queue(name).stats(),
        "limits": _describe_limits(await store.queue(name).options(), await store.limits()),
        "overrides": len(await store.queue(name).overrides()),
        "conflict": await find_conflict(store.session, name),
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
    """List a queue's groups by name or by backlog, or the groups that have limits of their own."""
    name, after = context.required_name("queue"), context.name("after")
    tab, queue = next(filter(context.text, _GROUP_TABS), "all"), context.store.queue(name)
    stats, overrides = await queue.stats(), {override.group: override for override in await queue.overrides()}
    groups: list[Group] = []
    if tab == "largest" and stats.pending:  # This keeps the names of unknown queues out of the cache.
        groups = await context.cached(("largest", name), lambda: queue.groups(largest=True, limit=PAGE_SIZE))
    elif tab in ("all", "paused"):
        groups = await queue.groups(paused=tab == "paused", limit=PAGE_SIZE + 1, after=after)
    names = [each for each in overrides if each > (after or "")] if tab == "limits" else [each.name for each in groups]
    values = {
        "queue": name,
        "tab": tab,
        "stats": stats,
        "allowed": await context.allowed("pause", "resume", "configure"),
        "groups": groups[:PAGE_SIZE],
        "names": names[:PAGE_SIZE],
        "overrides": overrides,
        "cursor": names[PAGE_SIZE - 1] if len(names) > PAGE_SIZE else None,
    }
    return Page("groups.html", f"Groups in {name}", values)
