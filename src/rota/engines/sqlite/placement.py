"""The stage, sort order and timer of jobs that are not leased."""

from typing import NamedTuple

from rota.engines.sqlite import groups
from rota.engines.sqlite.database import Database
from rota.engines.sqlite.rows import IS_HOLD, LiveJob, Stage, StoredQueue
from rota.model import rules
from rota.model.checkpoints import NO_VALUE


class Placement(NamedTuple):
    """Where a job waits. See `rota_jobs` in the schema."""

    stage: Stage
    is_claimable: bool = False
    valid_until: int | None = None
    group_rank: int = 0
    group_time: int = 0


def place(
    queue: StoredQueue, now: int, priority: int, run_at: int, expires_at: int | None, *, has_group: bool
) -> Placement:
    """Decide where a job waits. One with a group becomes claimable only through `groups.update_head`."""
    if rules.is_expired(expires_at, now):
        return Placement("expired")
    if has_group and queue.options.ordered:
        return Placement("ready")
    if run_at > now:
        return Placement("delayed", valid_until=run_at - 1, group_time=run_at)
    if has_group:
        return Placement("ready", group_rank=-priority, group_time=run_at)
    return Placement("ready", is_claimable=True, valid_until=None if expires_at is None else expires_at - 1)


def requeue(db: Database, queue: StoredQueue, job: LiveJob, run_at: int) -> int:
    """Put a job back in the queue with a ready time. Returns the number of expired jobs that its group skipped."""
    reposition(db, queue, job, run_at)
    return 0 if job.group_id is None else groups.update_head(db, queue, job.group_id)


def reposition(db: Database, queue: StoredQueue, job: LiveJob, run_at: int) -> None:
    """Like `requeue`, but leave it to the caller to update the group's head."""
    placement = place(queue, db.now, job.priority, run_at, job.expires_at, has_group=job.group_id is not None)
    if queue.options.ordered and db.first(
        f"SELECT 1 FROM rota_checkpoints WHERE job_id = :id AND {IS_HOLD}", id=job.id
    ):
        placement = placement._replace(group_rank=-1)  # A started workflow goes before any lower ID.
    db.execute(
        """UPDATE rota_jobs SET run_at = :run_at, stage = :stage, valid_until = :valid_until, sort_key = :run_at,
            sequence = iif(:is_claimable, id, NULL), group_rank = :group_rank, group_time = :group_time
        WHERE id = :id""",
        id=job.id,
        run_at=run_at,
        **placement._asdict(),
    )


def release_group(db: Database, job_id: int) -> None:
    """Make a workflow wait for its turn in its ordered group again, from when it is next placed."""
    db.execute(f"UPDATE rota_checkpoints SET value = '{NO_VALUE}' WHERE job_id = :id AND {IS_HOLD}", id=job_id)


def park(db: Database, queue: StoredQueue, job_id: int, group_id: int, until: int) -> None:
    """Let a transport's pending message occupy its group's only slot, so that nothing overtakes it."""
    db.execute(
        "UPDATE rota_jobs SET stage = 'active', sequence = NULL, valid_until = :until WHERE id = :id",
        id=job_id,
        until=until,
    )
    groups.update_head(db, queue, group_id)
