"""What became of each schedule's latest job."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from rota.admin._async.audit import find_removals
from rota.admin.status import Status, job_status, missing_status
from rota.client._async import runtime
from rota.client.async_store import AsyncStore
from rota.model.schedule_runs import ManualRun
from rota.records import JobRecord, Schedule
from rota.utils.units import seconds


class LastRun(NamedTuple):
    """A schedule's latest job. `job` is `None` once it is no longer stored."""

    job_id: int
    at: float | None
    status: Status
    job: JobRecord | None = None


async def last_runs(store: AsyncStore, schedules: Iterable[Schedule]) -> dict[str, LastRun]:
    """Return the last run of each schedule that has had one, by the schedule's name."""
    engine, runs = store.session.engine, {}
    for schedule in schedules:
        if (job_id := schedule.last_job) is None:
            continue
        if job := await _find_job(store, schedule, job_id):
            runs[schedule.name] = LastRun(job_id, job.enqueued_at, job_status(job, store.now()), job)
        else:
            manual = ManualRun.decode(await runtime.call(engine, engine.notes.get, ManualRun.note_name(schedule.name)))
            at = seconds(manual.at) if manual and manual.job_id == job_id else schedule.last_fire_time
            runs[schedule.name] = LastRun(job_id, at, missing_status(None))

    gone = [run for run in runs.values() if run.job is None]
    since = min((run.at or 0 for run in gone), default=0)
    removals = await find_removals(store, [run.job_id for run in gone], since)
    return {
        name: run if run.job else run._replace(status=missing_status(removals.get(run.job_id)))
        for name, run in runs.items()
    }


async def _find_job(store: AsyncStore, schedule: Schedule, job_id: int) -> JobRecord | None:
    if job := await store.queue(schedule.item.queue or "default").get_job(job_id):
        return job
    # The job may have been moved. On Redis, an unrelated job in another queue can have the same ID.
    with suppress(ValueError):
        job = await store.get_job(job_id)
    return job if job and job.name == schedule.item.name else None
