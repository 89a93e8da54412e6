"""The schedule list and a schedule's detail page."""

from __future__ import annotations

from datetime import datetime

from starlette.exceptions import HTTPException

from rota import AsyncStore
from rota.model import cron
from rota.records import JobRecord, Schedule
from rota.web.context import PAGE_SIZE, Context, Page
from rota.web.payloads import format_json, without_values

_UPCOMING_RUNS = 5


async def schedule_list(context: Context) -> Page:
    """List the schedules by name, with their last and next runs."""
    try:
        schedules = await context.store.schedules.list(limit=PAGE_SIZE + 1, after=context.name("after"))
    except ValueError as error:
        raise HTTPException(409, f"Cannot list the schedules: {error}.") from None
    values = {
        "rows": [(schedule, await _last_job(context.store, schedule)) for schedule in schedules[:PAGE_SIZE]],
        "cursor": schedules[PAGE_SIZE - 1].name if len(schedules) > PAGE_SIZE else None,
    }
    return Page("schedules.html", "Schedules", values)


async def schedule_detail(context: Context) -> Page:
    """Show a schedule's options and upcoming runs."""
    name = context.required_name("name")
    schedule = await context.store.schedules.get(name)
    if schedule is None:
        raise HTTPException(404, f"Schedule {name} does not exist.")
    zone = cron.find_zone(schedule.tz)
    runs = await context.store.schedules.next(name, _UPCOMING_RUNS)
    # Interval schedules have no time zone.
    is_local = isinstance(schedule.when, str) and schedule.tz != "UTC"
    values = {
        "schedule": schedule,
        "runs": [(run, f"{datetime.fromtimestamp(run, zone):%a %H:%M %Z}" if is_local else None) for run in runs],
        "last_job": await _last_job(context.store, schedule),
        "arguments": None if context.dashboard.redactors(schedule.item.name) else format_json(schedule.item.payload),
        "allowed": await context.allowed("schedule"),
    }
    return Page("schedule.html", name, values)


async def _last_job(store: AsyncStore, schedule: Schedule) -> JobRecord | None:
    if schedule.last_job is None:
        return None
    job = await store.queue(schedule.item.queue or "default").get_job(schedule.last_job)
    return job and without_values(job)
