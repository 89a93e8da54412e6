# Generated from _async/cancellation.py by tools/make_sync.py. Do not edit.
"""Asking a workflow to cancel itself, so that it can compensate for its steps.

A job that has not started is deleted instead, which must never happen once its first step may be running. So the
caller stores the request and then looks for `STARTED`, while the workflow stores `STARTED` and then looks for a
request, its own or its parent's. At least one of them sees the other. The request may be gone by the time the
workflow looks, but only if the job has been deleted, so the workflow checks for that too.
"""

from __future__ import annotations

import json

from rota.client._sync import runtime, workflows
from rota.client.context import QueueContext
from rota.client.session import Session
from rota.core.bulk import bulk_step, in_chunks
from rota.core.checkpoints import (
    CANCEL,
    CANCEL_RAISED,
    CANCELLED,
    NESTED,
    NO_VALUE,
    STARTED,
    ChildBatch,
    Children,
    LoopState,
)
from rota.core.models import JobFilter


def request(context: QueueContext, job_id: int) -> bool:
    """Store a request, and return whether the job is a workflow that has started and so will act on it."""
    # Look beforehand too, because the workflow may act on the request and be deleted before this call looks again.
    had_started = runtime.call(context.session.engine, context.engine.checkpoint_values, job_id, [STARTED]) != [None]
    is_stored = workflows.signal(context, job_id, CANCEL, NO_VALUE)
    batches = _interrupt(context, job_id)
    with bulk_step("cancel", has_changes=True):
        cancel_children(context.session, batches or [])
    return batches is not None or (had_started and is_stored)


def cancel_children(session: Session, batches: list[ChildBatch]) -> None:
    """Pass a request on to the descendants that have started as workflows, and delete the other unfinished ones."""
    stack = list(batches)
    while stack:
        batch = stack.pop()
        queue = QueueContext(session, batch.queue)
        for job_id in _delete_unstarted(queue, batch):
            workflows.signal(queue, job_id, CANCEL, NO_VALUE)
            stack += _interrupt(queue, job_id) or []


def _interrupt(context: QueueContext, job_id: int) -> list[ChildBatch] | None:
    """End the wait of a job that has a request. Return its unfinished gathers, or `None` if it has not started."""
    with bulk_step("cancel", has_changes=True):
        stored = workflows.load(context, job_id)
        if CANCEL not in stored or STARTED not in stored:
            return None
        if CANCEL_RAISED in stored:
            return []
        batches = []
        for row in stored.values():
            # Unlike `run_now`, a signal also reaches a job that is just about to be released.
            match row.name.split(":", 1):
                case ["deadline", key] if key not in stored:
                    workflows.signal(context, job_id, key, CANCELLED)
                case ["loop", name] if LoopState(*json.loads(row.value)).resume_at is not None:
                    workflows.signal(context, job_id, f"pause:{name}", CANCELLED)
                case ["children", name] if f"gather:{name}" not in stored:
                    batches += (gathered := Children.decode(row.value).batches)
                    if NESTED not in stored:
                        _cancel_plain_children(context, job_id, name, gathered)
        if runtime.call(context.session.engine, context.engine.run_now, job_id):
            context.session.notifier.wake(context.address)
    return batches


def _cancel_plain_children(context: QueueContext, job_id: int, name: str, batches: list[ChildBatch]) -> None:
    """Delete the pending children of a gather in bulk. That deletes their callbacks too, so signal in their place."""
    for index, batch in enumerate(batches):
        runtime.call(context.session.engine, context.session.engine.batches.cancel, batch.id)
        workflows.signal(context, job_id, f"settled:{name}:{index}", NO_VALUE)


def _delete_unstarted(queue: QueueContext, batch: ChildBatch) -> list[int]:
    """Delete a batch's unfinished members unless they have started as workflows. Return the IDs of those that have."""
    session, started = queue.session, set()
    ids = [child.id for child in workflows.list_children(session, batch) if child.finished_at is None]
    for chunk in in_chunks(ids):
        started |= {row.job_id for row in runtime.call(session.engine, queue.engine.checkpoints, chunk, STARTED)}
        if others := [job_id for job_id in chunk if job_id not in started]:
            runtime.call(session.engine, queue.engine.purge, JobFilter(ids=others))
    session.notifier.wake(queue.address)
    return sorted(started)
