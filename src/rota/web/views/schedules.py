"""The schedule list and a schedule's detail page."""

from __future__ import annotations

from datetime import datetime
from functools import partial

from starlette.exceptions import HTTPException

from rota.admin._async.last_runs import last_runs
from rota.model import cron
from rota.utils.formatting import format_json
from rota.web.context import PAGE_SIZE, Context, Page

_UPCOMING_RUNS = 5


async def schedule_list(context: Context) -> Page:
    """List the schedules by name, with their last and next runs."""
    after = context.name("after")
    load = partial(_load_list, context, after)
    # Finding out whether a run was cancelled reads the audit log back to that run.
    return await (context.cached("schedules", load) if after is None else load())


async def _load_list(context: Context, after: str | None) -> Page:
    try:
        schedules = await context.store.schedules.list(limit=PAGE_SIZE + 1, after=after)
    except ValueError as error:
        raise HTTPException(409, f"Cannot list the schedules: {error}.") from None
    values = {
        "schedules": schedules[:PAGE_SIZE],
        "last_runs": await last_runs(context.store, schedules[:PAGE_SIZE]),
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
        "last_run": (await last_runs(context.store, [schedule])).get(name),
        "arguments": None if context.dashboard.redactors(schedule.item.name) else format_json(schedule.item.payload),
        "allowed": await context.allowed("schedule", "backfill"),
    }
    return Page("schedule.html", name, values)
