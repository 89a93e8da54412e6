# Generated from _async/shared_work.py by tools/generate.py. Do not edit.
"""Deciding which of a group's jobs can be deleted without ending a workflow or batch that serves others."""

from __future__ import annotations

from contextlib import suppress
from typing import Literal, NamedTuple

from rota.client._sync import runtime, workflows
from rota.client.bound_queue import BoundQueue
from rota.client.open_store import OpenStore
from rota.model.checkpoints import ChildBatch, Parent, parent_of
from rota.model.rows import BatchRow, JobRow
from rota.serialization.codecs import decode_headers
from rota.utils import units, validation


class Work(NamedTuple):
    """A workflow outside the group, or the callback of a batch."""

    kind: Literal["workflow", "batch"]
    id: int

    def __str__(self) -> str:
        return f"workflow {self.id}" if self.kind == "workflow" else f"the callback of batch {self.id}"


class Verdict(NamedTuple):
    """What erasing the group means for a job."""

    action: Literal["delete", "cancel_batch", "delete_with_parent", "keep"]
    work: Work | None = None
    """What needs a job that is kept, or may hold the data of one that is deleted."""


class _Ancestor(NamedTuple):
    verdict: Verdict
    is_done: bool


class SharedWork:
    """Judges a group's jobs. It reads each ancestor and batch once, so use a new one for each pass over the store."""

    def __init__(self, session: OpenStore, group: str) -> None:
        self._session = session
        self._group = group
        self._ancestors: dict[tuple[str, int], _Ancestor | None] = {}
        self._batches: dict[int, Verdict] = {}

    def judge(self, job: JobRow) -> Verdict:
        """Return the verdict on a job. Ask before deleting any member of its batch, which would hide whose that is."""
        # Climb to the first ancestor that is known, and judge downwards from there. Workflows nest without a limit.
        unknown: list[tuple[Parent, JobRow]] = []
        link = _parent(job)
        while link is not None and (link.queue, link.id) not in self._ancestors:
            self._ancestors[link.queue, link.id] = None  # This also ends a cycle of forged headers.
            if (ancestor := self._get(link.queue, link.id)) is None:
                break
            unknown.append((link, ancestor._replace(payload="", result=None)))
            link = _parent(ancestor)
        for link, ancestor in reversed(unknown):
            self._ancestors[link.queue, link.id] = _Ancestor(self._decide(ancestor), ancestor.state == "done")
        return self._decide(job)

    def _decide(self, job: JobRow) -> Verdict:
        link = _parent(job)
        parent = None if link is None else self._ancestors[link.queue, link.id]
        if parent is not None and parent.verdict.action != "keep":
            # Deleting a child before its parent would wake the parent. One that is done cannot wake.
            return Verdict("delete" if parent.is_done else "delete_with_parent")
        if job.group != self._group:
            return Verdict("keep", Work("workflow", job.id))
        if parent is not None:
            return parent.verdict._replace(action="delete" if parent.is_done else "keep")
        if link is not None or job.batch is None:
            return Verdict("delete")
        if job.batch not in self._batches:
            batch = runtime.call(self._session.engine, self._session.engine.batches.get, job.batch)
            self._batches[job.batch] = Verdict("delete") if batch is None else self._decide_members(batch)
        verdict = self._batches[job.batch]
        return verdict._replace(action="delete") if verdict.action == "keep" and job.state == "done" else verdict

    def _decide_members(self, batch: BatchRow) -> Verdict:
        """Return the verdict on those of the group's members that have not succeeded."""
        work = Work("batch", batch.id)
        if batch.finished_at is not None:
            callback = None if batch.callback_id is None else self._get(batch.callback_queue, batch.callback_id)
            return Verdict("delete", work if callback is not None and callback.group != self._group else None)
        members = workflows.list_children(self._session, ChildBatch(batch.queue, batch.id, batch.total))
        own = sum(member.group == self._group for member in members)
        if own == batch.total:
            return Verdict("cancel_batch")
        # A member that has succeeded may be gone, and its group with it. If no other group's member is left, it is
        # unknown whom the callback serves, so neither starting nor cancelling it is safe.
        return Verdict("keep" if batch.when == "done" or own == len(members) else "delete", work)

    def _get(self, queue: str, job_id: int) -> JobRow | None:
        return runtime.call(self._session.engine, BoundQueue(self._session, queue).engine.get, job_id)


def _parent(job: JobRow) -> Parent | None:
    """Return a child's link to its parent. Any producer can write that header, so it may be invalid."""
    if job.batch is not None and (link := parent_of(decode_headers(job.headers))):
        with suppress(ValueError):
            units.integer(link.id, "id", 1, 2**63 - 1)
            validation.name(link.queue, "queue")
            return link
    return None
