"""Throughput, failure rate and duration by task."""

from __future__ import annotations

from rota.web.context import PAGE_SIZE, Context, Page
from rota.web.series import Series, knows_outcomes

_SORT_KEYS = ("done", "retried", "failed", "failure_rate", "p50", "p95")


async def task_list(context: Context) -> Page:
    """List the tasks that ran in the selected range, by default the busiest first."""
    minutes, sort = context.time_range.minutes, context.choice("sort", _SORT_KEYS) or "done"
    totals = await context.cached(
        ("tasks", minutes), lambda: context.store.metric_totals(minutes=minutes, by_task=True)
    )
    tasks = sorted(totals, key=lambda task: getattr(task, sort) or 0, reverse=True)
    start = context.integer("after") or 0
    end = start + PAGE_SIZE
    values = {
        "tasks": tasks[start:end],
        "has_celery": not all(map(knows_outcomes, tasks[start:end])),
        "sort": sort,
        "cursor": end if end < len(tasks) else None,
    }
    return Page("tasks.html", "Tasks", values)


async def task_detail(context: Context) -> Page:
    """Chart one task. Without a name, chart the queue's unnamed jobs."""
    queue, name, time_range = context.required_name("queue"), context.name("name"), context.time_range
    points = await context.store.metrics(queue, minutes=time_range.minutes, by_task=True)
    series = Series((point for point in points if point.name == name), time_range, context.now)
    return Page("task.html", name or "Unnamed jobs", {"queue": queue, "name": name, "series": series})
