"""The jobs that run a schedule for past fire times."""

from __future__ import annotations

import json
from hashlib import blake2b

from rota.model import cron
from rota.model.rows import NewJob, ScheduleRow
from rota.model.schedules import FIRE_TIME_HEADER, ScheduleSpec, read_spec
from rota.serialization.codecs import JSON, decode_headers
from rota.utils import units

MAX_RUNS = 10_000
KEY_RETENTION = 30 * units.DAY
"""How long repeating a backfill skips the fire times that it has enqueued."""


def plan(now: int, row: ScheduleRow, start: int, end: int, key: str, *, allow_overlap: bool) -> list[NewJob]:
    """Return a job for each past fire time in `[start, end)`, whether or not the schedule was paused or existed then.

    Each job has a unique key, so enqueueing the list again adds only what is missing.

    Raises:
        ValueError: If that could run a fire time twice by accident, or the range is empty or too long.
    """
    if start >= end:
        first, last = cron.format_fire_time(start), cron.format_fire_time(end)
        raise ValueError(f"the range from {first} to {last} is empty: pass a later end, which is exclusive")
    spec = read_spec(row)._replace(pauses=())
    if (spec.overlap == "skip" or spec.job.unique_key is not None) and not allow_overlap:
        raise ValueError(f"the runs of {row.name!r} must not overlap, but a backfill's would: pass allow_overlap=True")
    times = _fire_times(row, spec, start, min(end, now))
    # Resuming a schedule keeps the runs that were due when it was paused.
    due_until, fix = (now, "start a worker") if row.paused_at is None else (row.paused_at, "resume the schedule")
    if due := [time for time in times if row.next_at <= time <= due_until]:
        raise ValueError(
            f"the run of {row.name!r} at {cron.format_fire_time(due[0])} is still due, and could run twice: {fix} "
            "first, or end the range there"
        )
    prefix = "backfill:" + blake2b(json.dumps([row.name, key]).encode(), digest_size=12).hexdigest()
    # An expiry is meant for one run that is late. Here all are late, and most would expire while they wait their turn.
    template = spec.job._replace(expires=None, unique_for=KEY_RETENTION, on_conflict="return")
    # These jobs lack the header that names the schedule, so their successes do not hide that its regular runs fail.
    headers = decode_headers(template.headers)
    return [
        template._replace(
            unique_key=f"{prefix}:{time}",
            headers=JSON.encode(headers | {FIRE_TIME_HEADER: cron.format_fire_time(time)}),
        )
        for time in times
    ]


def _fire_times(row: ScheduleRow, spec: ScheduleSpec, start: int, end: int) -> list[int]:
    origin = row.created_at
    if isinstance(spec.when, int):  # An interval counts from the schedule's creation, so extend it backwards.
        origin -= max((origin - start) // spec.when + 1, 0) * spec.when
    trigger = spec.trigger(origin)
    times, following = cron.find_due(
        trigger, trigger(start - 1), end - 1, only_latest=False, within=None, limit=MAX_RUNS
    )
    if following < end:
        raise ValueError(
            f"the range has more than {MAX_RUNS:,} runs of {row.name!r}: end it at "
            f"{cron.format_fire_time(following)}, and backfill the rest from there"
        )
    return times
