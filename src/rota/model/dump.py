"""The engine-independent records that make up a dump of a store."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

from rota.model import rules
from rota.model.rows import AuditRow, JobRow, ScheduleRow, When

DumpKind = Literal["job", "checkpoint", "key", "rate", "batch", "audit", "pause"]
"""The kinds of record that engines dump and load. The client transfers the others through ordinary operations."""


class DumpedLimit(NamedTuple):
    """A shared limit."""

    name: str
    max_running: int | None
    rate: str | None


class DumpedQueue(NamedTuple):
    """A queue's non-default options."""

    name: str
    options: dict[str, Any]


class DumpedOverride(NamedTuple):
    """A group's own limits."""

    queue: str
    group: str
    max_running: int | None
    rate: str | None


class GroupClaim(NamedTuple):
    """A group's latest claim at one priority, which determines its position in the round robin."""

    token: int
    at: int
    priority: int


class DumpedJob(NamedTuple):
    """A job and the state that determines its position in the queue."""

    queue: str
    row: JobRow
    key_until: int | None
    """The end of the job's `unique_for` period, or `None` if its first claim releases the key."""
    parked_until: int | None
    """In a transport, when the delay of the job's last nack ends."""
    group_claims: Sequence[GroupClaim]
    """Newest first, at least for a group's next job. A transport has at most one entry, with priority 0."""

    @property
    def kept_until(self) -> int | None:
        """When the job's retention ends, or `None` if it is unfinished or kept forever."""
        keep = self.row.keep_done if self.row.state == "done" else self.row.keep_dead
        return None if keep is None or self.row.finished_at is None else self.row.finished_at + keep


class DumpedCheckpoint(NamedTuple):
    """A checkpoint. Its job may be gone, if no sweep has cleaned up after it yet."""

    queue: str
    job_id: int
    name: str
    at: int
    value: str


class DumpedKey(NamedTuple):
    """A unique key, which stays taken until `until` even if its job finishes earlier."""

    queue: str
    unique_key: str
    job: int
    until: int | None
    name: str | None = None
    group: str | None = None
    """The name and the group are the job's. Exports of format 2 have neither."""


class DumpedRate(NamedTuple):
    """The state of a rate limiter. See `rules.full_at`."""

    queue: str
    """Empty for a shared limit."""
    name: str
    """The group or shared limit. Empty for the queue's own rate."""
    full_at: int


class DumpedBatch(NamedTuple):
    """A batch."""

    id: int
    name: str | None
    queue: str
    when: When
    enqueued_at: int
    finished_at: int | None
    total: int
    callback_queue: str
    callback_id: int | None
    callback: str | None
    """The callback job as JSON, until it is enqueued or cancelled."""


class DumpedPause(NamedTuple):
    """A pause of a group, or of the whole queue if `group` is empty."""

    queue: str
    group: str
    since: int
    until: int | None
    reason: str | None


def record_size(record: Any) -> int:
    """Return how many bytes a record counts for in a page."""
    return rules.job_size(record.row) if isinstance(record, DumpedJob) else rules.text_size(record)


RECORD_TYPES: dict[str, type[Any]] = {
    "limit": DumpedLimit,
    "queue": DumpedQueue,
    "override": DumpedOverride,
    "job": DumpedJob,
    "checkpoint": DumpedCheckpoint,
    "key": DumpedKey,
    "rate": DumpedRate,
    "batch": DumpedBatch,
    "audit": AuditRow,
    "pause": DumpedPause,
    "schedule": ScheduleRow,
}
"""The record type of each kind, in load order."""
