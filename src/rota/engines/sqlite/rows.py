"""Row types and SQL fragments shared by the operations."""

import sqlite3
from functools import partial
from typing import Literal, NamedTuple

from rota.engines.sqlite.database import Database, select_list
from rota.model import rules
from rota.model.checkpoints import STARTED
from rota.model.rates import Rate
from rota.model.rows import JobRow, QueueOptions

type Stage = Literal["ready", "delayed", "active", "expired"]  # See `rota_jobs` in the schema.


class StoredQueue(NamedTuple):
    """A row of `rota_queues`, with its options parsed."""

    id: int
    name: str
    options: QueueOptions
    limit_keys: list[str]
    group_rate: Rate | None
    has_overrides: bool

    @property
    def has_serial_groups(self) -> bool:
        """Whether every group runs one job at a time."""
        return self.options.ordered or (self.options.max_running_per_group == 1 and not self.has_overrides)


class LiveJob(NamedTuple):
    """The columns of `rota_jobs` that state transitions depend on."""

    id: int
    stage: Stage
    priority: int
    run_at: int
    expires_at: int | None
    token: int | None
    group_id: int | None
    attempts: int
    max_attempts: int | None


IDS = "(SELECT value FROM json_each(:ids))"
# Only `octet_length` measures a value without reading it.
BYTE_LENGTH = "octet_length({})" if sqlite3.sqlite_version_info >= (3, 43) else "length(CAST({} AS BLOB))"
NOT_EXPIRED = "(expires_at IS NULL OR expires_at > :now)"
HAS_VALID_LEASE = "stage = 'active' AND token IS NOT NULL AND valid_until >= :now"

# Subsets of one queue's jobs. The indexes are explicit, because the planner cannot know how small partial ones are.
CLAIMABLE_JOBS = "rota_jobs INDEXED BY rota_jobs_claimable WHERE queue_id = :queue_id AND sequence IS NOT NULL"
TIMERS = "rota_jobs INDEXED BY rota_jobs_timers WHERE queue_id = :queue_id AND valid_until IS NOT NULL"
LEASED_JOBS = f"{TIMERS} AND stage = 'active' AND token IS NOT NULL"
EXPIRED_LEASES = """rota_jobs INDEXED BY rota_jobs_lease_expired
    WHERE queue_id = :queue_id AND lease_expired_at IS NOT NULL"""
RETRYING_JOBS = "rota_jobs INDEXED BY rota_jobs_retrying WHERE queue_id = :queue_id AND token IS NULL AND attempts > 0"

# Expressions over a row of `rota_jobs`.
GROUP_NAME = "iif(group_id IS NULL, NULL, (SELECT name FROM rota_groups WHERE rota_groups.id = group_id))"
PAYLOAD = "(SELECT payload FROM rota_payloads WHERE job_id = rota_jobs.id)"
# True of the checkpoint that makes a workflow stay the head of its ordered group.
IS_HOLD = f"name = '{STARTED}' AND value = '{rules.HOLDS_GROUP}'"
HOLDS_GROUP = f"EXISTS (SELECT 1 FROM rota_checkpoints WHERE job_id = id AND {IS_HOLD})"
# Without `key_until`, a job releases its key at its first claim.
HELD_KEY = "iif(key_until IS NULL AND claimed_at IS NOT NULL, NULL, rota_jobs.unique_key)"

LIVE_JOB_COLUMNS = select_list(LiveJob._fields)
_live_row = partial(
    select_list,
    JobRow._fields,
    state="iif(token IS NULL, 'pending', 'processing')",
    group=GROUP_NAME,
    payload=PAYLOAD,
    claimed_at="iif(token IS NULL, NULL, claimed_at)",
    claim_expires_at="iif(token IS NULL, NULL, coalesce(lease_expired_at, valid_until))",
    unique_key=HELD_KEY,
    batch="batch_id",
    result="NULL",
    reason="NULL",
    cause="NULL",
    finished_at="NULL",
)
_finished_row = partial(
    select_list,
    JobRow._fields,
    group="group_name",
    batch="batch_id",
    worker_id="NULL",
    claimed_at="NULL",
    claim_expires_at="NULL",
    token="NULL",
)
LIVE_ROW, FINISHED_ROW = _live_row(), _finished_row()
BRIEF_ROWS = _live_row(payload="''"), _finished_row(payload="''", result="NULL", failures="NULL")


def get_live_job(db: Database, queue: StoredQueue, job_id: int) -> LiveJob | None:
    """Return a pending or processing job."""
    row = db.first(
        f"SELECT {LIVE_JOB_COLUMNS} FROM rota_jobs WHERE id = :id AND queue_id = :queue_id",
        id=job_id,
        queue_id=queue.id,
    )
    return LiveJob(*row) if row else None


def get_job(db: Database, queue: StoredQueue, job_id: int, live_row: str = LIVE_ROW) -> JobRow | None:
    """Return a job in any state."""
    row = db.first(
        f"""SELECT {live_row} FROM rota_jobs WHERE id = :id AND queue_id = :queue_id
        UNION ALL
        SELECT {FINISHED_ROW} FROM rota_finished_jobs WHERE id = :id AND queue_id = :queue_id""",
        id=job_id,
        queue_id=queue.id,
    )
    return JobRow(*row) if row else None
