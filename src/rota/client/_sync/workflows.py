# Generated from _async/workflows.py by tools/make_sync.py. Do not edit.
"""Signalling, inspecting and cleaning up workflows from outside. `rota.tasks.workflows` runs them."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping
from typing import Any

from rota.client._sync import runtime
from rota.client.context import QueueContext
from rota.client.records import ChildCounts, Step
from rota.client.session import Session, Tx
from rota.core import rules
from rota.core.checkpoints import NO_VALUE, ChildBatch, Children, LoopState, decode_outcomes
from rota.core.codecs import from_text
from rota.core.models import CheckpointRow, JobFilter, JobRow
from rota.core.notifier import queue_address
from rota.core.units import optional_seconds, seconds


def signal(context: QueueContext, job_id: int, key: str, value: str, tx: Tx = None) -> bool:
    """Add a checkpoint to a job unless it has one of that name, and wake the job if it waits for it."""
    scope = context.session.scope(tx, runtime.IS_ASYNC)
    is_stored = runtime.call(scope.runner, scope.bind(context.engine).signal, job_id, key, value)
    if is_stored:
        scope.wake(context.address)
    return is_stored


def load(context: QueueContext, job_id: int, prefix: str = "") -> dict[str, CheckpointRow]:
    """Return a job's checkpoints by name."""
    context.session.check_open()
    rows = runtime.call(context.session.engine, context.engine.checkpoints, [job_id], prefix)
    return {row.name: row for row in rows}


def current_wait(context: QueueContext, job: JobRow) -> CheckpointRow | None:
    """Return the record of what a job waits for, unless it has moved on or failed since."""
    if job.state != "pending" or not job.releases:
        return None
    stored = load(context, job.id)
    wait = stored.get(rules.WAITING_CHECKPOINT)
    if wait is None or wait.value in stored:
        return None
    has_failed = job.attempts and any(failure["at"] >= wait.at for failure in json.loads(job.failures or "[]"))
    return None if has_failed else wait


def list_children(session: Session, batch: ChildBatch) -> list[JobRow]:
    """Return the members of a batch that still exist."""
    queue = session.engine.queue(batch.queue, {})
    children: list[JobRow] = []
    after: int | None = batch.id  # A batch gets its ID before its members do.
    while after is not None and len(children) < batch.size:
        limit = min(batch.size - len(children), rules.CHUNK_SIZE)
        page, after = runtime.call(session.engine, queue.list_jobs, JobFilter(batch=batch.id), limit, after)
        children += page
    return children


def clean_up(context: QueueContext) -> None:
    """Delete the children of workflows that are gone, and only then the checkpoints that lead to them."""
    engine = context.session.engine
    orphans: list[int] = []
    while orphans := runtime.call(engine, context.engine.delete_orphans, orphans):
        for row in runtime.call(engine, context.engine.checkpoints, orphans, "children:"):
            for batch in Children.decode(row.value).batches:
                _delete_children(context.session, batch)


def _delete_children(session: Session, batch: ChildBatch) -> None:
    """Cancel a batch and delete its members. Dead letters stay for inspection."""
    queue = session.engine.queue(batch.queue, {})
    runtime.call(session.engine, session.engine.batches.cancel, batch.id)
    ids = [child.id for child in list_children(session, batch) if child.state != "dead"]
    for start in range(0, len(ids), rules.CHUNK_SIZE):
        runtime.call(session.engine, queue.purge, JobFilter(ids=ids[start : start + rules.CHUNK_SIZE]))
    session.notifier.wake(queue_address(batch.queue))


def timeline(context: QueueContext, job_id: int) -> list[Step]:
    """Describe a job's checkpoints, oldest first."""
    session, stored = context.session, load(context, job_id)
    steps = []
    for row in stored.values():
        kind, _, name = row.name.partition(":")
        if kind == "children":
            steps.append(_describe_gather(session, name, stored))
        elif step := _describe(session, row, stored):
            steps.append(step)
    return sorted(steps, key=lambda step: (step.at, step.state == "waiting"))


def _describe(session: Session, row: CheckpointRow, stored: Mapping[str, CheckpointRow]) -> Step | None:
    at = seconds(row.at)
    match row.name.split(":", 1):
        case ["step", name]:
            return Step("step", name, "done", at, _decode(session, row.value))
        case ["sleep", name]:
            return Step("sleep", name, "done", at)
        case ["signal", name] if row.value == NO_VALUE:
            return Step("signal", name, "timed out", at)
        case ["signal", name]:
            return Step("signal", name, "done", at, _decode(session, row.value))
        case ["loop", name]:
            cursor, resume_at = LoopState(*json.loads(row.value))
            if cursor is None:
                return Step("loop", name, "done", at)
            return Step("loop", name, "in progress", at, _decode(session, cursor), optional_seconds(resume_at))
        case ["deadline", key] if key not in stored:
            kind, _, name = key.partition(":")
            return Step("sleep" if kind == "sleep" else "signal", name, "waiting", at, until=seconds(int(row.value)))
    return None


def _describe_gather(session: Session, name: str, stored: Mapping[str, CheckpointRow]) -> Step:
    started = stored[f"children:{name}"]
    batches = Children.decode(started.value).batches
    total, links = sum(batch.size for batch in batches), tuple((batch.queue, batch.id) for batch in batches)
    if finished := stored.get(f"gather:{name}"):
        outcomes = decode_outcomes(finished.value)
        done = sum(outcome.error is None for outcome in outcomes)
        results = [_decode(session, outcome.result) for outcome in outcomes]
        counts = ChildCounts(done, total - done, 0, links)
        return Step("gather", name, "done", seconds(finished.at), results, children=counts)

    states = Counter([child.state for batch in batches for child in list_children(session, batch)])
    unfinished = states["pending"] + states["processing"]
    counts = ChildCounts(states["done"], total - states["done"] - unfinished, unfinished, links)
    has_failed = counts.failed and not unfinished
    return Step("gather", name, "failed" if has_failed else "waiting", seconds(started.at), children=counts)


def _decode(session: Session, text: str | None) -> Any:
    return None if text is None else from_text(session.checkpoint_codec, text)
