"""Fair scheduling between groups.

Only a group's head, its next job, is claimable. Each claim sends the group to the back of the queue, which gives a
round robin. `update_head` maintains this and must be called after any change to a group.
"""

from collections.abc import Iterable
from typing import NamedTuple

from rota.engines.sqlite import overrides
from rota.engines.sqlite.database import MAX_INTEGER, Database, to_json
from rota.engines.sqlite.rows import IDS, TIMERS, StoredQueue
from rota.model import rules

GROUP_ORDER = "group_rank, group_time, id"
# Heads that are claimable or have a timer.
HEADS = """rota_jobs INDEXED BY rota_jobs_group_head
    WHERE stage = 'ready' AND coalesce(sequence, valid_until) IS NOT NULL"""
# Bounds the cost of one head update. The next claim continues with any remaining expired jobs.
MAX_EXPIRED_PER_UPDATE = 10


class _Head(NamedTuple):
    """A group's first ready job, with everything that determines whether and when it can be claimed."""

    id: int
    run_at: int
    enqueued_at: int
    expires_at: int | None
    token: int | None
    previous_head_id: int | None
    is_at_limit: bool
    is_paused: bool
    paused_until: int | None
    last_claimed_at: int | None
    last_token: int | None


SELECT_HEAD = f"""
    SELECT job.id, job.run_at, job.enqueued_at, job.expires_at, job.token,
        (SELECT id FROM {HEADS} AND group_id = g.id),
        iif(:max_running, EXISTS (
            SELECT 1 FROM rota_jobs WHERE group_id = g.id AND stage = 'active' LIMIT 1 OFFSET :max_running - 1), false),
        pause.since IS NOT NULL, pause.until, claim.claimed_at, claim.token
    FROM rota_groups AS g
    JOIN rota_jobs AS job ON job.id = (
        SELECT id FROM rota_jobs WHERE group_id = g.id AND stage = 'ready' ORDER BY {GROUP_ORDER} LIMIT 1)
    LEFT JOIN rota_group_claims AS claim ON claim.group_id = g.id AND claim.priority = job.priority
    LEFT JOIN rota_pauses AS pause
        ON pause.queue_id = g.queue_id AND pause.group_name = g.name AND (pause.until IS NULL OR pause.until > :now)
    WHERE g.id = :group_id"""


def find_id(db: Database, queue: StoredQueue, name: str) -> int | None:
    """Return the ID of a group, or `None` if it has no jobs."""
    group_id: int | None = db.scalar(
        "SELECT id FROM rota_groups WHERE queue_id = :queue_id AND name = :name", queue_id=queue.id, name=name
    )
    return group_id


def get_or_create(db: Database, queue: StoredQueue, names: Iterable[str], priority: int) -> dict[str, int]:
    """Return the IDs of the groups by name. In a transport, new groups get `priority`."""
    params = {"queue_id": queue.id, "names": to_json(list(names))}
    db.execute(
        """INSERT OR IGNORE INTO rota_groups (queue_id, name, priority)
        SELECT :queue_id, value, :priority FROM json_each(:names)""",
        priority=priority if queue.options.transport else None,
        **params,
    )
    rows = db.all(
        """SELECT g.name, g.id FROM json_each(:names) AS wanted
        CROSS JOIN rota_groups AS g ON g.queue_id = :queue_id AND g.name = wanted.value""",
        **params,
    )
    return dict(rows)


def after_claim(db: Database, queue: StoredQueue, job_ids: list[int]) -> None:
    """Send the groups of newly leased jobs to the back of the queue."""
    group_ids = db.column(
        f"""INSERT OR REPLACE INTO rota_group_claims (group_id, priority, claimed_at, token)
        SELECT group_id, priority, claimed_at, token FROM rota_jobs WHERE id IN {IDS} RETURNING group_id""",
        ids=to_json(job_ids),
    )
    if not queue.has_serial_groups:  # Otherwise they have no head until these jobs are settled.
        for group_id in group_ids:
            update_head(db, queue, group_id, max_expired=rules.CHUNK_SIZE)


def after_delete(db: Database, queue: StoredQueue, group_ids: Iterable[int]) -> None:
    """Update groups that lost jobs. A head that is still claimable is not affected."""
    for group_id in db.column(
        f"""SELECT g.value FROM json_each(:group_ids) AS g
        WHERE NOT EXISTS (SELECT 1 FROM {HEADS} AND group_id = g.value AND sequence IS NOT NULL)""",
        group_ids=to_json(list(group_ids)),
    ):
        update_head(db, queue, group_id)


def update_head(db: Database, queue: StoredQueue, group_id: int, max_expired: int = MAX_EXPIRED_PER_UPDATE) -> int:
    """Make a group's next job claimable if nothing blocks it, or delete the group if it is empty.

    Returns the number of expired jobs that were skipped.
    """
    name = db.scalar("SELECT name FROM rota_groups WHERE id = :id", id=group_id) if queue.has_overrides else None
    max_running = overrides.group_options(db, queue, name).max_running_per_group or 0
    skipped = 0
    while row := db.first(SELECT_HEAD, group_id=group_id, max_running=max_running):
        head = _Head(*row)
        is_blocked = head.is_at_limit or head.is_paused
        if is_blocked or not rules.is_expired(head.expires_at, db.now) or skipped == max_expired:
            _place_head(db, queue, head)
            return skipped
        db.execute(
            "UPDATE rota_jobs SET stage = 'expired', sequence = NULL, valid_until = NULL WHERE id = :id", id=head.id
        )
        skipped += 1
    _delete_if_empty(db, group_id)
    return skipped


def block(db: Database, job_id: int, until: int | None = None) -> None:
    """Make a ready job unclaimable. Its group is checked again at `until`, or at its next change."""
    db.execute(
        """UPDATE rota_jobs SET sequence = NULL, valid_until = :until - 1
        WHERE id = :id AND (sequence, valid_until) IS NOT (NULL, :until - 1)""",
        id=job_id,
        until=until,
    )


def apply_limit(db: Database, queue: StoredQueue) -> None:
    """Apply a changed `max_running_per_group`, which only affects groups with running jobs."""
    for group_id in db.column(
        f"SELECT DISTINCT group_id FROM {TIMERS} AND stage = 'active' AND group_id IS NOT NULL", queue_id=queue.id
    ):
        update_head(db, queue, group_id)


def _place_head(db: Database, queue: StoredQueue, head: _Head) -> None:
    if head.previous_head_id is not None and (head.previous_head_id != head.id or head.is_at_limit):
        block(db, head.previous_head_id)
    if head.is_at_limit:
        return
    if head.is_paused:
        block(db, head.id, head.paused_until)
    elif rules.is_expired(head.expires_at, db.now):
        block(db, head.id, db.now)
    elif queue.options.ordered and head.run_at > db.now and head.token is None:
        block(db, head.id, min(head.run_at, head.expires_at or MAX_INTEGER))
    else:
        sort_key, sequence = _queue_position(queue, head)
        db.execute(
            """UPDATE rota_jobs SET sort_key = :sort_key, sequence = :sequence, valid_until = expires_at - 1
            WHERE id = :id AND sequence IS NOT :sequence""",
            id=head.id,
            sort_key=sort_key,
            sequence=sequence,
        )


def _queue_position(queue: StoredQueue, head: _Head) -> tuple[int, int]:
    if queue.options.transport:
        # Groups that were never claimed come first, followed by the least recently claimed.
        return (0, head.id) if head.last_token is None else (1, head.last_token)
    arrival = (max(head.run_at, head.enqueued_at), head.id)
    if head.last_claimed_at is None or head.last_token is None:
        return arrival
    return max(arrival, (head.last_claimed_at, head.last_token))


def _delete_if_empty(db: Database, group_id: int) -> None:
    if db.execute(
        "DELETE FROM rota_groups WHERE id = :id AND NOT EXISTS (SELECT 1 FROM rota_jobs WHERE group_id = :id)",
        id=group_id,
    ):
        db.execute("DELETE FROM rota_group_claims WHERE group_id = :id", id=group_id)
