"""Deleting a job, or asking it to stop."""

from __future__ import annotations

from contextlib import suppress

from rota.engines.memory import admin, enqueue, settle
from rota.engines.memory.models import Job, Resource
from rota.engines.memory.state import QueueState, StoreState
from rota.engines.memory.writes import JobVersion, WriteSet
from rota.errors import EngineBusy
from rota.model import rules
from rota.model.checkpoints import CANCEL, NO_VALUE, STARTED
from rota.model.rows import CheckpointRow


def request_cancel(
    writes: WriteSet, queue: QueueState, job_id: int, force: bool = False, is_child: bool = False
) -> bool:
    """Stage the cancellation of a job."""
    job = writes.find_job(queue, job_id)
    return job is not None and _stage(writes, queue, job, force=force, is_child=is_child) is not None


def cancel_children(writes: WriteSet, queue: QueueState, batch_id: int) -> list[int]:
    """Stage the cancellation of a batch's members, and return the IDs of those that remain live."""
    members = [job for is_dead in (False, True) for job in queue.by_batch.get((batch_id, is_dead), ())]
    # Most members of a large batch are simply waiting, and are deleted together.
    waiting = {
        job for job in members if job.state == "pending" and not (job.id in queue.checkpoints or job.id in queue.locked)
    }
    actions = {job.id: _stage(writes, queue, job, is_child=True) for job in members if job not in waiting}
    writes.defer(settle.delete, writes.store, queue, list(waiting))
    return sorted(job_id for job_id, action in actions.items() if action not in (None, "delete", "dead_letter"))


def _stage(
    writes: WriteSet, queue: QueueState, job: Job, *, force: bool = False, is_child: bool = False
) -> rules.CancelAction | None:
    version = writes.read_job(queue, job)
    if version.is_deleted or version.is_acked or job.state == "done":
        return None
    action = rules.cancel_action(
        "dead" if version.is_finished else "pending",
        is_running=version.claim is not None and not rules.is_lease_expired(version.claim.claim_expires_at, queue.now),
        is_early=not (job.attempts or job.releases or job.last_error) and writes.ready_time(queue, job) > queue.now,
        has_started=not force and writes.has_checkpoint(queue, job.id, STARTED),
        has_cancel_request=writes.has_checkpoint(queue, job.id, CANCEL),
        is_child=is_child and not force,
    )
    if action in (None, "keep"):
        return action
    if action == "dead_letter":
        writes.write_job(queue, job, JobVersion(None, is_finished=True))
        writes.write_checkpoint(queue, job.id, CANCEL, NO_VALUE)
        writes.defer(_dead_letter, writes.store, queue, job, queue.now)
        return action
    if action != "delete" and job.unique_key is not None:
        _stage_key(writes, queue, job, job.unique_key, is_redrive=action == "redrive")
    if action == "delete":
        writes.write_job(queue, job, JobVersion(None, is_finished=True, is_deleted=True))
        writes.defer(_delete, writes.store, queue, job)
    else:
        writes.write_job(queue, job, version if action == "notify" else JobVersion(None))
        writes.write_checkpoint(queue, job.id, CANCEL, NO_VALUE)
        writes.versions["expiry", queue.name, job.id] = None
        writes.versions["refund", queue.name, job.id] = True
        writes.defer(_store_cancel_request, queue, job, action, queue.now)
    return action


def _stage_key(writes: WriteSet, queue: QueueState, job: Job, key: str, *, is_redrive: bool) -> None:
    """Let the rest of the transaction see that a dead or expired job holds its key again.

    A redrive takes any free key. An expired job only keeps one that no other job has taken in the meantime.
    """
    resource: Resource = "unique key", queue.name, key
    has_kept_key = key in queue.unique_keys and queue.unique_keys[key].job_id == job.id
    if writes.read(resource, None) is None and has_kept_key:
        writes.versions[resource] = job
    elif is_redrive:
        with suppress(EngineBusy):  # A holder that another transaction has locked still has the key.
            holder, _ = enqueue.find_holder(writes, queue, key)
            if holder is None:
                writes.versions[resource] = job


def _delete(store: StoreState, queue: QueueState, job: Job) -> None:
    settle.delete(store, queue, [job])


def _dead_letter(store: StoreState, queue: QueueState, job: Job, at: int) -> None:
    queue.put_checkpoint(CheckpointRow(job.id, CANCEL, at, NO_VALUE))
    job.last_error = rules.CANCELLED_EARLY
    settle.archive_dead(store, queue, job, rules.FAILED, at)


def _store_cancel_request(queue: QueueState, job: Job, action: rules.CancelAction | None, at: int) -> None:
    if CANCEL not in queue.checkpoints.get(job.id, ()):
        queue.put_checkpoint(CheckpointRow(job.id, CANCEL, at, NO_VALUE))
    if action == "redrive":
        admin.redrive_job(queue, job, job.id, at, keeps_counts=True)
        return
    if action == "notify":
        queue.put_checkpoint(CheckpointRow(job.id, rules.WAITING_CHECKPOINT, at, CANCEL))
        job.attempts -= job.is_exhausted
    else:
        if job.is_expired(at):
            queue.release_group(job)
        job.state, job.claim, job.parked_until = "pending", None, None
        job.attempts, job.run_at = 0, min(job.run_at, at)
    job.expires_at = None
    queue.reindex(job)
