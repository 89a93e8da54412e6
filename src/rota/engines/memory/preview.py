"""Reads that see a transaction's own writes.

A transaction changes nothing before it commits: it only collects steps (see `writes`). To show what those will do to a
job, a `Preview` copies the job to an empty store and runs the steps there. The rules of each write are therefore stated
once, and a transaction that does not read pays nothing.
"""

from __future__ import annotations

import heapq
import sys
from collections.abc import Container, Iterator, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import Any

from rota.engines.memory import checkpoints, enqueue, queries
from rota.engines.memory.models import Group, Job, KeyHolder
from rota.engines.memory.state import QueueState, StoreState
from rota.engines.memory.writes import WriteSet
from rota.errors import EngineBusy
from rota.model.rows import CheckpointRow, ExplainInput, JobRow, RowFilter


class Preview:
    """The jobs of a store, or only those with certain IDs, as a commit would leave them. They must not be modified."""

    def __init__(self, writes: WriteSet, ids: Container[int] | None = None) -> None:
        self._writes = writes
        self._store = StoreState(writes.store.now)
        self._copies: dict[Job, Job] = {}
        for queue, job, (step, args) in writes.job_steps():
            if ids is None or job.id in ids:
                if job not in self._copies:
                    self._copy(queue, job)
                step(*map(self._substitute, args))

    def get(self, queue: QueueState, job_id: int) -> Job | None:
        """Return a job in any state."""
        job = self._substitute(queue).jobs.get(job_id) or queue.jobs.get(job_id)
        return None if job in self._copies else job

    def scan(
        self, queue: QueueState, where: RowFilter, after: int | None = None, reverse: bool = False
    ) -> Iterator[Job]:
        """Like `queries.scan`."""
        unchanged = (job for job in queries.scan(queue, where, after, reverse) if job not in self._copies)
        changed = queries.scan(self._substitute(queue), where, after, reverse)
        return heapq.merge(unchanged, changed, key=attrgetter("id"), reverse=reverse)

    def count_live(self, queue: QueueState, group: str) -> int:
        """Count the pending and processing jobs of a group."""
        members = (each.groups[group].jobs for each in (queue, self._substitute(queue)) if group in each.groups)
        return sum(job not in self._copies for jobs in members for job in jobs.values())

    def checkpoints(self, queue: QueueState, job_id: int, prefix: str) -> list[CheckpointRow]:
        """Like `checkpoints.load`, for one job."""
        is_changed = job_id in self._substitute(queue).checkpoints or queue.jobs.get(job_id) in self._copies
        return checkpoints.load(self._store, self._substitute(queue) if is_changed else queue, [job_id], prefix)

    def explain_input(self, queue: QueueState, job_id: int | None, group: str | None) -> ExplainInput:
        """Like `queries.explain_input`. The preview must have all jobs."""
        job = None if job_id is None else self.get(queue, job_id)
        group = job.group if job else group
        # The group's unchanged jobs decide which one is next too.
        for member in queue.groups[group].jobs.values() if group in queue.groups else ():
            if member not in self._copies:
                self._copy(queue, member)
        own = queries.explain_input(self._store, self._substitute(queue), job_id, group)
        committed = queries.explain_input(self._writes.store, queue, None, group)
        return committed._replace(job=job.to_row() if job else own.job, ahead=own.ahead, running=own.running)

    def _copy(self, queue: QueueState, job: Job) -> None:
        """Copy a job, with whatever else its steps consult."""
        scratch: QueueState = self._substitute(queue)
        copy = self._copies[job] = replace(job, category=None, indexes=[])
        scratch.checkpoints[job.id] = queue.checkpoints.get(job.id, {}).copy()
        if job.group in queue.groups:
            scratch.groups.setdefault(job.group, Group(job.group, queue.groups[job.group].priority))
        if job.unique_key and (holder := find_key(self._writes, queue, job.unique_key)) not in (None, job.id):
            scratch.unique_keys[job.unique_key] = KeyHolder(holder, sys.maxsize, None, None)
        if queue.jobs.get(job.id) is job:
            scratch.insert(copy)

    def _substitute(self, value: Any) -> Any:
        """Return what stands for a step's argument in the preview."""
        match value:
            case StoreState():
                return self._store
            case QueueState():
                scratch = self._store.queue(value.name, create=True)
                scratch.options = value.options
                return scratch
            case Job():
                return self._copies[value]
        return value


def get(writes: WriteSet, queue: QueueState, job_id: int) -> JobRow | None:
    """Return a job in any state."""
    job = Preview(writes, [job_id]).get(queue, job_id)
    return None if job is None else job.to_row()


def list_jobs(
    writes: WriteSet,
    queue: QueueState,
    where: RowFilter,
    limit: int,
    after: int | None,
    newest_first: bool = False,
    brief: bool = False,
) -> tuple[list[JobRow], int | None]:
    """Return a page of matching jobs, and the cursor of the next page."""
    preview = Preview(writes, None if where.ids is None else set(where.ids))
    return queries.page(preview.scan(queue, where, after, newest_first), where, limit, brief)


def load_checkpoints(
    writes: WriteSet, queue: QueueState, job_ids: Sequence[int], prefix: str = ""
) -> list[CheckpointRow]:
    """Return the checkpoints of these jobs whose names start with a prefix."""
    preview = Preview(writes, set(job_ids))
    return [row for job_id in job_ids for row in preview.checkpoints(queue, job_id, prefix)]


def explain_input(writes: WriteSet, queue: QueueState, job_id: int | None, group: str | None) -> ExplainInput:
    """Return the state that decides whether a job, or a group's next job, can be claimed."""
    return Preview(writes).explain_input(queue, job_id, group)


def find_key(writes: WriteSet, queue: QueueState, unique_key: str) -> int | None:
    """Return the ID of the job that holds a unique key."""
    try:
        holder, _ = enqueue.find_holder(writes, queue, unique_key)
    except EngineBusy:  # Another transaction is changing the key or its holder, so this one has not.
        return queue.key_holder(unique_key)
    return None if holder is None else holder.job_id
