# Generated from _async/repairs.py by tools/generate.py. Do not edit.
"""Planning and making the repair of a workflow. `rota.model.repairs` decides which checkpoints change."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any

from rota.client import conversions
from rota.client._sync import mismatches, redrives, runtime, workflows
from rota.client.bound_queue import BoundQueue
from rota.engines.base.bulk import bulk_step, in_chunks
from rota.errors import PayloadError
from rota.model import checkpoints, doubts, repairs, rules
from rota.model.checkpoints import ChildBatch, LoopState, Start
from rota.model.history import History
from rota.model.repairs import Repair
from rota.model.rows import DeadEnd, ExplainInput, JobRow, Mismatch, RowFilter
from rota.records import RedriveResult
from rota.serialization.codecs import to_text
from rota.utils import validation
from rota.utils.formatting import pluralize
from rota.utils.quoting import excerpt


def plan_repair(
    queue: BoundQueue, job_id: int, step: str | None, value: Any, from_steps: Sequence[str]
) -> tuple[JobRow, Repair] | None:
    """Return a job and the repair that records `step` or rewinds to `from_steps`, or `None` if it has no need of one.

    A job needs one if it is dead, or waits because a stored value does not fit.

    Raises:
        ValueError: If the workflow cannot be repaired that way.
        PayloadError: If the value cannot be stored.
    """
    session = queue.session
    session.check_open()
    names = from_steps if isinstance(from_steps, Sequence) else ()
    if step is None and not (names and all(isinstance(name, str) for name in names)):
        raise ValueError(f"from_step must be a step's name or a list of names, got {excerpt(from_steps)}")
    job = runtime.call(session.engine, queue.engine.get, job_id)
    if job is None or job.state not in ("pending", "dead"):
        return None
    mismatch = mismatches.of(queue, job)
    if job.state == "pending" and not (mismatch and mismatch.is_checkpoint):
        return None
    stored = workflows.load(queue, job_id)
    if step is None:
        return job, _rewind(queue, job, History(stored), from_steps)
    try:
        # Checkpoints are encoded like the payload. If that is encrypted, its step must not be stored as plain text.
        if not isinstance(queue.arguments(job), dict) and job.name and session.codec is None:
            raise PayloadError("it has no named arguments")
    except PayloadError as error:
        raise PayloadError(
            f"cannot read the payload of job {job.id} ({error}): use the codec of the app that enqueued it (--app)"
        ) from None
    if checkpoints.CUSTOM_CODEC in stored and session.codec is None:
        raise PayloadError(f"job {job.id} stores its steps with a custom codec: use the app that runs it (--app)")
    text = to_text(session.checkpoint_codec, value, session.max_payload_bytes)
    if len(text.encode()) + sum(len(row.value.encode()) for row in stored.values()) > checkpoints.MAX_BYTES:
        raise PayloadError(
            f"the value would take the checkpoints of job {job.id} over {checkpoints.MAX_BYTES >> 20} MiB"
        )
    return job, repairs.record_step(job, History(stored), validation.name(step, "step"), text, mismatch)


def _rewind(queue: BoundQueue, job: JobRow, history: History, names: Sequence[str]) -> Repair:
    """Like `repairs.rewind`, and doubt the deletion of children that have begun and not ended."""
    change = repairs.rewind(job, history, names)
    if not (busy := [child for batch in change.batches for child in _unfinished_children(queue, batch)]):
        return change
    doubt = (
        f"{pluralize(len(busy), 'unfinished child job')}, such as job {min(busy)}, would be deleted without any "
        "cleanup: let them finish, or cancel them first"
    )
    return change._replace(doubts=(*change.doubts, doubt))


def _unfinished_children(parent_queue: BoundQueue, batch: ChildBatch) -> set[int]:
    """Return the IDs of the members that are running, or are workflows whose cleanup is still to come."""
    session, queue = parent_queue.session, BoundQueue(parent_queue.session, batch.queue)
    children = workflows.list_children(session, batch)
    unfinished = {child.id for child in children if child.state == "processing"}
    # A workflow that has died of a step's failure has seen it. After a crash, a timeout or an expiry, it has not.
    failed = [child.id for child in children if child.state == "dead" and child.reason == "failed"]
    stopped = {child.id for child in children if child.state in ("pending", "dead")}.difference(failed)
    for chunk in in_chunks(sorted(stopped)):
        rows = runtime.call(session.engine, queue.engine.checkpoints, chunk, checkpoints.STARTED)
        unfinished.update(row.job_id for row in rows)
    for chunk in in_chunks(failed):
        rows = runtime.call(session.engine, queue.engine.checkpoints, chunk, "started:")
        for job_id in {row.job_id for row in rows if Start.decode(row.value).may_be_cleanup}:
            history = History(workflows.load(queue, job_id))
            if any(history.start(key).may_be_cleanup for key in history.open_work()):
                unfinished.add(job_id)
    return unfinished


def repair(queue: BoundQueue, job: JobRow, change: Repair, *, dry_run: bool = False) -> RedriveResult:
    """Change a workflow's checkpoints and make it ready, atomically, unless it has changed since it was read."""
    if dry_run:
        return conversions.redrive_result(redrives.preview(queue, [job.id]))
    scope = queue.session.autocommit()
    row = runtime.call(scope.runner, queue.engine.repair, job, change.values)
    if row is None:
        return conversions.redrive_result([])
    scope.wake(queue.address)
    with bulk_step("redrive", has_changes=True):
        _delete_batches(queue, change.batches)
    return conversions.redrive_result([row])


def _delete_batches(parent_queue: BoundQueue, batches: Iterable[ChildBatch]) -> None:
    """Delete children that no checkpoint names any longer. Redriving a dead one would repeat its successor's work."""
    session = parent_queue.session
    for batch in batches:
        queue = BoundQueue(session, batch.queue)
        runtime.call(session.engine, session.engine.batches.cancel, batch.id)
        for chunk in in_chunks([child.id for child in workflows.list_children(session, batch)]):
            runtime.call(session.engine, queue.engine.purge, RowFilter(ids=chunk))
        workflows.clean_up(queue)


def end_interval(queue: BoundQueue, job_id: int, loop: str) -> bool:
    """Start a loop's next round now. Return False unless the job is waiting for it.

    A sleep ends when it gets a checkpoint, but one for an interval would end all later intervals too. So this changes
    the time in the loop's own checkpoint.
    """
    job, key = runtime.call(queue.session.engine, queue.engine.get, job_id), f"loop:{loop}"
    if job is None or (wait := workflows.current_wait(queue, job)) is None or wait.value != f"interval:{loop}":
        return False
    (text,) = runtime.call(queue.session.engine, queue.engine.checkpoint_values, job_id, [key])
    if text is None:
        return False
    state = json.dumps(LoopState.decode(text)._replace(resume_at=None))
    return bool((repair(queue, job, Repair({key: state, rules.WAITING_CHECKPOINT: None}))).ids)


# Advice


def diagnose_death(queue: BoundQueue, job: JobRow, state: ExplainInput) -> ExplainInput:
    """Add how many children a dead job's redrive takes along, and the step at which it would die again."""
    stored = workflows.load(queue, job.id)
    history = History(stored)
    dead_children, dead_end = 0, repairs.repeated_failure(job, history)
    for name, batches in repairs.open_gathers(stored).items():
        children = [child for batch in batches for child in workflows.list_children(queue.session, batch)]
        dead_children += sum(child.state == "dead" for child in children)
        is_incomplete = len(children) < sum(batch.size for batch in batches)
        if (
            is_incomplete
            and checkpoints.CANCEL not in stored
            and checkpoints.label(f"gather:{name}") in str(job.last_error)
        ):
            dead_end = f"gather:{name}"
    found = None if dead_end is None else _describe_dead_end(queue, job, history, dead_end)
    # After a crash, a timeout or an expiry, the cleanup may be unfinished, and a redrive is the way to finish it.
    doubt = doubts.of_redrive(history) if job.reason == "failed" else None
    return state._replace(dead_children=dead_children, dead_end=found, redrive_doubt=doubt)


def diagnose_mismatch(queue: BoundQueue, job: JobRow, mismatch: Mismatch, state: ExplainInput) -> ExplainInput:
    """Add what does not fit a job's code, and what the ways out depend on."""
    history = History(workflows.load(queue, job.id))
    is_cancelled = checkpoints.CANCEL in history.stored
    can_rewind = not is_cancelled and mismatch.subject in history.keys and not mismatch.subject.startswith("signal:")
    return state._replace(
        mismatch=mismatch,
        is_cancelled=is_cancelled,
        has_finished_work=bool(checkpoints.finished_work(history.stored)),
        dead_end=_describe_dead_end(queue, job, history, mismatch.subject) if can_rewind else None,
    )


def _describe_dead_end(queue: BoundQueue, job: JobRow, history: History, key: str) -> DeadEnd:
    name = history.shortest_name(key)
    return DeadEnd(key, name, (_rewind(queue, job, history, [name])).doubts)
