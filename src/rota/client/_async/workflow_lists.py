"""Listing the workflows of all queues."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import AsyncIterator, Collection
from dataclasses import dataclass, field, replace
from typing import Literal

from rota.client import timelines
from rota.client._async import paging, runtime, workflows
from rota.client.bound_queue import BoundQueue
from rota.client.open_store import OpenStore
from rota.client.selection import Selection
from rota.model import checkpoints, messages, rules
from rota.model.rows import WORKFLOW_STATES, JobRow, RowFilter, State, WorkflowState
from rota.records import JobRecord

Feature = Literal["version", "inbox", "step-options"]

_MAX_SCANNED_CHUNKS = 10


@dataclass(frozen=True)
class WorkflowFilter:
    """Selects the workflows that match every field.

    Attributes:
        jobs: Their jobs. Without a state, that means the unfinished ones.
        queues: Their queues, or nothing for all.
        signal: The signal or inbox that they wait for.
        uses: Features, of which their stored state must depend on at least one.
    """

    jobs: Selection = field(default_factory=lambda: Selection(None))
    queues: Collection[str] = ()
    signal: str | None = None
    uses: Collection[Feature] = ()

    @classmethod
    def in_state(cls, state: WorkflowState | None) -> WorkflowFilter:
        """Select by state alone."""
        return cls(Selection(None, RowFilter(WORKFLOW_STATES[state] if state else None)))


async def page(
    session: OpenStore, where: WorkflowFilter, limit: int, before: int | None, *, brief: bool = False
) -> paging.Page[JobRecord]:
    """Return a page of workflows, newest first. This examines 10,000 at most, and no jobs without checkpoints.

    With `brief`, the jobs have no payloads or results.
    """
    session.check_open()
    engine, states = session.engine, [where.jobs.where.state] if where.jobs.where.state else WORKFLOW_STATES.values()
    found: dict[int, tuple[BoundQueue, JobRow]] = {}  # A job is found twice if its state changes between two calls.
    for _ in range(_MAX_SCANNED_CHUNKS):
        candidates = await runtime.call(engine, engine.monitoring.checkpointed, rules.CHUNK_SIZE, before)
        by_queue = defaultdict(list)
        for name, job_id in candidates:
            if name in where.queues or not where.queues:
                by_queue[name].append(job_id)
        for (name, ids), state in itertools.product(by_queue.items(), states):
            queue = BoundQueue(session, name)
            async for row in _scan(queue, where, state, sorted(ids), limit + 1, brief):
                found[row.id] = queue, row._replace(payload="", result=None) if brief else row
                while len(found) > limit + 1:
                    del found[min(found)]
                if row.id not in found:
                    break
        before = candidates[-1][1] if len(candidates) == rules.CHUNK_SIZE else None
        if len(found) > limit or before is None:
            break
    jobs = [queue.record(row) for _, (queue, row) in sorted(found.items(), reverse=True)[:limit]]
    return paging.Page(jobs, jobs[-1].id if len(found) > limit else before)


async def _scan(
    queue: BoundQueue, where: WorkflowFilter, state: State, ids: list[int], limit: int, brief: bool
) -> AsyncIterator[JobRow]:
    is_narrowed = where.signal is not None or where.uses
    selection = replace(where.jobs, where=where.jobs.where._replace(state=state), limit=None if is_narrowed else limit)
    async for rows in paging.select(queue, selection, ids, newest_first=True, brief=brief):
        if where.uses:
            rows = await _using(queue, rows, where.uses)
        waits = await _values(queue, rows, rules.WAITING_CHECKPOINT) if where.signal else {}
        for row in rows:
            if where.signal is None or await _waits_for(queue, row, waits.get(row.id, ""), where.signal):
                yield row


async def _waits_for(queue: BoundQueue, job: JobRow, last_wait: str, name: str) -> bool:
    if not last_wait.startswith((f"signal:{name}", "sleep:")) or not (wait := await workflows.current_wait(queue, job)):
        return False
    signal = await workflows.signal_of(queue, wait) if wait.value.startswith("sleep:") else wait.value.partition(":")[2]
    if signal != name and not messages.is_message(signal, name):
        return False
    names = [checkpoints.INBOX, f"signal:{signal}"]
    inbox, sent = await runtime.call(queue.session.engine, queue.engine.checkpoint_values, job.id, names)
    return sent is None and name in (signal, inbox)


async def _using(queue: BoundQueue, jobs: list[JobRow], features: Collection[Feature]) -> list[JobRow]:
    ids: set[int] = set()
    if "version" in features:
        ids.update(
            job_id for job_id, value in (await _values(queue, jobs, checkpoints.VERSION)).items() if value != "1"
        )
    if "inbox" in features:
        opened = await _values(queue, jobs, checkpoints.INBOX)
        ids.update(job.id for job in jobs if timelines.inbox_of(job, opened.get(job.id)))
    if "step-options" in features:
        ids.update(await _values(queue, jobs, checkpoints.ATTEMPTS_PREFIX))
        waits = await _values(queue, jobs, rules.WAITING_CHECKPOINT)
        ids.update(job_id for job_id, value in waits.items() if checkpoints.awaited_quota(value))
    return [job for job in jobs if job.id in ids]


async def _values(queue: BoundQueue, jobs: list[JobRow], prefix: str) -> dict[int, str]:
    """Return the value of one checkpoint with this prefix for each job that has any."""
    ids = sorted(job.id for job in jobs)
    rows = await runtime.call(queue.session.engine, queue.engine.checkpoints, ids, prefix) if ids else []
    return {row.job_id: row.value for row in rows}
