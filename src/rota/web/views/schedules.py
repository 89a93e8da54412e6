"""What runs regularly, and when it runs next."""

from __future__ import annotations

import asyncio
from datetime import datetime

from starlette.exceptions import HTTPException

from rota.client.records import JobRecord, Schedule, is_late
from rota.core import cron
from rota.web.frame import Context, Page
from rota.web.texts import clock, counted, moment, relative, span
from rota.web.views.actions import offer
from rota.web.views.job import show
from rota.web.views.jobs import PAGE, describe

_RUNS = 5


async def schedules(context: Context) -> Page:
    """List the schedules by name, or show one."""
    name = context.get("name")
    if name is not None:
        return await _schedule(context, name)
    found = await context.store.schedules.list(limit=PAGE + 1, after=context.get("after"))
    values = {
        "schedules": [(one, rhythm(one), note(one, context.now)) for one in found[:PAGE]],
        "next": found[PAGE - 1].name if len(found) > PAGE else None,
    }
    is_whole = len(found) <= PAGE and context.get("after") is None
    return Page("schedules.html", counted(len(found), "schedule") if is_whole and found else "Schedules", values)


async def _schedule(context: Context, name: str) -> Page:
    store = context.store.schedules
    one = await store.get(name)
    if one is None:
        raise HTTPException(404, f"There is no schedule {name}.")
    queue = one.item.queue or "default"
    runs, last = await asyncio.gather(store.next(name, _RUNS), _last_job(context, one, queue))
    # Cron expressions name minutes. Other schedules may run several times in one.
    time_of = clock if isinstance(one.when, str) else moment
    steps = ["run-now", "resume" if one.paused else "pause", "delete"]
    buttons = {"run-now": "Run it now…", "resume": "Resume…", "pause": "Pause…", "delete": "Delete…"}
    values = {
        "schedule": one,
        "queue": queue,
        "rhythm": rhythm(one),
        "note": note(one, context.now),
        "runs": [(time_of(run, context.now), relative(run, context.now), _there(one, run)) for run in runs],
        "last": last and (last, describe(last, context.now)),
        "payload": show(one.item.payload) if context.redact is None else None,
        "actions": [await offer(context, "schedule", buttons[step], step=step, name=name) for step in steps],
    }
    return Page("schedule.html", name, values)


async def _last_job(context: Context, schedule: Schedule, queue: str) -> JobRecord | None:
    """Return the last job, unless it is deleted because it is done."""
    return None if schedule.last_job is None else await context.store.queue(queue).get_job(schedule.last_job)


def rhythm(schedule: Schedule) -> str:
    """Return when a schedule fires, such as ``0 7 * * mon-fri Europe/Berlin`` or ``every 90 s``."""
    if isinstance(schedule.when, str):
        return f"{schedule.when} {schedule.tz}"
    return f"every {span(schedule.when)}"


def note(schedule: Schedule, now: float) -> str | None:
    """Return why a schedule does not fire, or ``None``."""
    if schedule.paused:
        return f"paused: {schedule.reason}" if schedule.reason else "paused"
    if is_late(schedule, now):
        return f"late, because no worker runs{' that declares it' if schedule.declared else ''}"
    return None


def _there(schedule: Schedule, instant: float) -> str:
    """Return an instant in the time zone of the schedule, unless that is UTC."""
    if not isinstance(schedule.when, str) or schedule.tz == "UTC":
        return ""
    return f"{datetime.fromtimestamp(instant, cron.find_zone(schedule.tz)):%a %H:%M} {schedule.tz}"
