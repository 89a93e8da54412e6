"""Deleting a job, or asking it to stop."""

from collections.abc import Mapping
from typing import Any

from rota.engines.sqlite import admin, checkpoints, finish, placement
from rota.engines.sqlite.database import Database, to_json
from rota.engines.sqlite.rows import HAS_VALID_LEASE, IDS, StoredQueue, get_live_job
from rota.model import rules
from rota.model.checkpoints import CANCEL, NO_VALUE, STARTED
from rota.model.rows import CheckpointRow

_HAS = "EXISTS (SELECT 1 FROM rota_checkpoints WHERE job_id = id AND name = '{}')"
_FACTS = f"{_HAS.format(STARTED)}, {_HAS.format(CANCEL)}"
_IS_EARLY = "run_at > :now AND attempts = 0 AND releases = 0 AND last_error IS NULL"
_SELECT = f"""
    SELECT id, iif(token IS NULL, 'pending', 'processing'), {HAS_VALID_LEASE}, {_IS_EARLY}, {_FACTS}
    FROM rota_jobs WHERE {{where}} AND +queue_id = :queue_id
    UNION ALL
    SELECT id, state, false, false, {_FACTS}
    FROM rota_finished_jobs WHERE {{where}} AND +queue_id = :queue_id AND state = 'dead'
    ORDER BY id LIMIT :limit"""


def request_cancel(db: Database, queue: StoredQueue, job_id: int, force: bool = False, is_child: bool = False) -> bool:
    """Cancel a job, and return False if it stays finished."""
    return request_cancels(db, queue, {job_id: is_child}, force)[0]


def request_cancels(db: Database, queue: StoredQueue, jobs: Mapping[int, bool], force: bool) -> list[bool]:
    """Like `request_cancel` for several jobs, given as IDs with `is_child`."""
    rows = db.all(_SELECT.format(where=f"id IN {IDS}"), ids=to_json(list(jobs)), queue_id=queue.id, limit=len(jobs))
    actions = {row[0]: _decide(row, force=force, is_child=jobs[row[0]]) for row in reversed(rows)}
    _apply(db, queue, actions)
    return [actions.get(job_id) is not None for job_id in jobs]


def cancel_children(db: Database, queue: StoredQueue, batch_id: int, after: int) -> tuple[list[int], int | None]:
    """Cancel one page of a batch's members. Returns the IDs of those that remain live, and the next page's cursor."""
    select = _SELECT.format(where="batch_id = :batch_id AND id > :after")
    rows = db.all(select, batch_id=batch_id, after=after, queue_id=queue.id, limit=rules.CHUNK_SIZE)
    actions = {row[0]: _decide(row, force=False, is_child=True) for row in rows}
    _apply(db, queue, actions)
    live = [job_id for job_id, action in actions.items() if action not in (None, "delete", "dead_letter")]
    return live, max(actions) if len(actions) == rules.CHUNK_SIZE else None


def _decide(row: tuple[Any, ...], *, force: bool, is_child: bool) -> rules.CancelAction | None:
    _, state, is_running, is_early, has_started, has_cancel_request = row
    return rules.cancel_action(
        state,
        is_running=is_running,
        is_early=is_early,
        has_started=has_started and not force,
        has_cancel_request=has_cancel_request,
        is_child=is_child and not force,
    )


def _apply(db: Database, queue: StoredQueue, actions: dict[int, rules.CancelAction | None]) -> None:
    for job_id, action in actions.items():
        if action in ("notify", "restart", "redrive"):
            _store_cancel_request(db, queue, job_id, action)
    # Last, so that the batch does not finish before its dead members are redriven.
    for job_id, action in actions.items():
        if action == "dead_letter":
            checkpoints.put(db, queue, CheckpointRow(job_id, CANCEL, db.now, NO_VALUE))
            db.execute(
                "UPDATE rota_jobs SET last_error = :error WHERE id = :id", id=job_id, error=rules.CANCELLED_EARLY
            )
            finish.archive_dead(db, queue, job_id, rules.FAILED, rules.CANCELLED_EARLY)
    if deleted := [job_id for job_id, action in actions.items() if action == "delete"]:
        finish.discard(db, queue, deleted)


def _store_cancel_request(db: Database, queue: StoredQueue, job_id: int, action: rules.CancelAction) -> None:
    if checkpoints.get(db, job_id, CANCEL) is None:
        checkpoints.put(db, queue, CheckpointRow(job_id, CANCEL, db.now, NO_VALUE))
    if action == "redrive":
        admin.redrive(db, queue, [job_id], "original", keeps_counts=True)
    elif action == "notify":
        checkpoints.put(db, queue, CheckpointRow(job_id, rules.WAITING_CHECKPOINT, db.now, CANCEL))
        db.execute(
            "UPDATE rota_jobs SET expires_at = NULL, attempts = attempts - (attempts IS max_attempts) WHERE id = :id",
            id=job_id,
        )
    else:
        if db.scalar("SELECT expires_at <= :now FROM rota_jobs WHERE id = :id", id=job_id):
            placement.release_group(db, job_id)
        db.execute(
            """UPDATE rota_jobs SET expires_at = NULL, attempts = 0, token = NULL, worker_id = NULL,
                lease_expired_at = NULL
            WHERE id = :id""",
            id=job_id,
        )
        job = get_live_job(db, queue, job_id)
        assert job is not None
        placement.requeue(db, queue, job, min(job.run_at, db.now))
