"""The schedule list and a schedule's detail page."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from starlette.exceptions import HTTPException

from rota.admin.status import Status, job_status, missing_status
from rota.model import cron
from rota.records import AuditEntry, Schedule
from rota.utils.formatting import format_json
from rota.web.context import PAGE_SIZE, Context, Page

_UPCOMING_RUNS = 5


class LastRun(NamedTuple):
    status: Status
    enqueued_at: float | None
    is_stored: bool


async def schedule_list(context: Context) -> Page:
    """List the schedules by name, with their last and next runs."""
    try:
        schedules = await context.store.schedules.list(limit=PAGE_SIZE + 1, after=context.name("after"))
    except ValueError as error:
        raise HTTPException(409, f"Cannot list the schedules: {error}.") from None
    audit_log = await context.store.audit_log()
    values = {
        "rows": [(schedule, await _last_run(context, schedule, audit_log)) for schedule in schedules[:PAGE_SIZE]],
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
        "last_run": await _last_run(context, schedule, await context.store.audit_log()),
        "arguments": None if context.dashboard.redactors(schedule.item.name) else format_json(schedule.item.payload),
        "allowed": await context.allowed("schedule"),
    }
    return Page("schedule.html", name, values)


async def _last_run(context: Context, schedule: Schedule, audit_log: Sequence[AuditEntry]) -> LastRun | None:
    """Describe a schedule's latest job."""
    if (job_id := schedule.last_job) is None:
        return None
    if job := await context.store.queue(schedule.item.queue or "default").get_job(job_id):
        return LastRun(job_status(job, context.now), job.enqueued_at, is_stored=True)
    # Only the audit log knows when a run was started by hand.
    by_hand = (entry.at for entry in audit_log if job_id in entry.ids and entry.command.startswith("rota schedules "))
    return LastRun(missing_status(job_id, audit_log), next(by_hand, schedule.last_fire_time), is_stored=False)
