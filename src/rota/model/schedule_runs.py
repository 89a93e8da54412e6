"""The record of when each schedule last succeeded. A successful job is usually deleted, so it cannot tell.

A schedule's jobs carry its key in a header, and the worker that settles one writes the record. That is a note in
`Engine.notes`, with the time as its value. The key is a digest and the note expires, so deleting a schedule needs no
clean-up, and leaves no name behind.

A second record of that kind has the job ID and the time of the latest manual run, which `last_fire_time` leaves out.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, NamedTuple

from rota.model.rows import Note, ScheduleRow
from rota.utils.units import DAY

if TYPE_CHECKING:
    from rota.model.cron import Trigger

SCHEDULE_HEADER = "rota-schedule"
NOTE_PREFIX = "schedule "
"""Precedes the key in a record's name."""
NOTE_RANGE = NOTE_PREFIX, "schedule!"
"""The names of all records sort between these."""
RETENTION = 400 * DAY
"""Long enough for a yearly schedule."""


class Health(NamedTuple):
    """How a schedule is doing."""

    last_success_at: int | None
    overdue: int
    """How long a success has been due."""


def key(row: ScheduleRow) -> str:
    """Return what identifies a schedule. One that is deleted and put again has another key."""
    return blake2b(f"{row.created_at} {row.name}".encode(), digest_size=8).hexdigest()


class ManualRun(NamedTuple):
    """A run that was started with `run_now`."""

    job_id: int
    at: int

    @staticmethod
    def note_name(schedule: str) -> str:
        """Return the name of a schedule's record."""
        return f"{NOTE_PREFIX}{blake2b(schedule.encode(), digest_size=8).hexdigest()} manual"

    @classmethod
    def decode(cls, record: Note | None) -> ManualRun | None:
        return cls(*map(int, record.value.split())) if record and record.value else None

    def encode(self) -> str:
        return f"{self.job_id} {self.at}"


def health(row: ScheduleRow, trigger: Trigger, record: Note, now: int) -> Health:
    """Interpret a schedule's record. One without a time dates from the first failure, and no run has succeeded yet."""
    if record.value is None:
        success_at, due_at = None, record.created_at
    else:
        success_at = int(record.value)
        # Fire times that a pause has skipped do not count, unless there has been a run since.
        due_at = trigger(success_at) if (row.last_fire_time or 0) > success_at else row.next_at
    return Health(success_at, 0 if row.paused_at is not None else max(now - due_at, 0))
