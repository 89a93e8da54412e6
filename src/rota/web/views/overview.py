"""The overview page."""

from __future__ import annotations

from bisect import bisect

from rota.model.rules import COUNT_LIMIT
from rota.utils.formatting import format_count, pluralize
from rota.web.alerts import load_alerts
from rota.web.context import Context, Page
from rota.web.health import QueueSnapshot, load_health
from rota.web.series import LAST_HOUR, Series

_MAX_QUEUES = 20
_LATENCY_BUCKETS = (60, 300, 3_600, 86_400)


async def overview(context: Context) -> Page:
    """Show alerts, totals, throughput and the queues that most need attention."""
    return await context.cached(("overview", context.time_range), lambda: _load_page(context))


async def _load_page(context: Context) -> Page:
    store, now, time_range = context.store, context.now, context.time_range
    health = await load_health(store, now)
    alerts = await load_alerts(store, health, now)
    if not (health.queues or alerts or await store.metrics(minutes=7 * 24 * 60)):
        return Page("welcome.html", "No jobs yet")
    series = health.series
    if time_range != LAST_HOUR:
        series = Series(await store.metrics(minutes=time_range.minutes), time_range, now)
    summaries = [queue.summary for queue in health.queues]
    values = {
        "alerts": alerts,
        "health": health,
        "series": series,
        "ready": format_count(sum(queue.ready for queue in summaries), any(queue.ready_capped for queue in summaries)),
        "running": _total([queue.running for queue in summaries]),
        "retrying": _total([queue.retrying for queue in summaries]),
        "dead": _total([queue.dead for queue in health.queues]),
        "queues": sorted(health.queues, key=_urgency)[:_MAX_QUEUES],
    }
    urgent = sum(alert.tone != "info" for alert in alerts)
    return Page("overview.html", f"Overview ({pluralize(urgent, 'alert')})" if urgent else "Overview", values)


def _total(counts: list[int]) -> str:
    return format_count(sum(counts), capped=any(count >= COUNT_LIMIT for count in counts))


def _urgency(queue: QueueSnapshot) -> tuple[bool, int, bool, str]:
    # Bucketing the latency keeps rows from swapping places on every refresh.
    return queue.problem is None, -bisect(_LATENCY_BUCKETS, queue.latency), not queue.dead, queue.name
