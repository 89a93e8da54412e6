"""The descendants that go along with a workflow when it is cancelled, redriven or deleted."""

from __future__ import annotations

from collections import defaultdict
from typing import Literal, get_args

from rota.client._async import cancellation, redrives, runtime, workflows
from rota.client.bound_queue import BoundQueue
from rota.engines.base.bulk import in_chunks
from rota.model.checkpoints import ChildBatch, Children
from rota.model.rows import JobRow, State

Reach = Literal["delete", "cancel", "redrive", "erase"]
"""How a change is passed on to a workflow's descendants. Only an erasure deletes the dead ones."""


async def find_descendants(queue: BoundQueue, ids: list[int], reach: Reach) -> dict[int, list[tuple[str, JobRow]]]:
    """Return, for each of these jobs that has any, the descendants that go along with it, and their queues."""
    found = defaultdict[int, list[tuple[str, JobRow]]](list)
    # Each entry has a queue, and maps some of its jobs to their selected ancestors.
    stack = [(queue, {job_id: job_id for job_id in ids})]
    while stack:
        queue, roots = stack.pop()
        for chunk in in_chunks(sorted(roots)):
            for parent, batch, states in await _batches(queue, chunk, reach):
                children = [job for job in await workflows.list_children(queue.session, batch) if job.state in states]
                if children:
                    found[roots[parent]] += [(batch.queue, job) for job in children]
                    below = {job.id: roots[parent] for job in children}
                    stack.append((BoundQueue(queue.session, batch.queue), below))
    return dict(found)


async def _batches(queue: BoundQueue, ids: list[int], reach: Reach) -> list[tuple[int, ChildBatch, set[str]]]:
    """Return each batch of children, with its parent's ID and the states in which its members are affected."""
    if reach == "cancel":
        return [
            (parent, batch, {"pending", "processing"}) for parent, batch in await cancellation.open_gathers(queue, ids)
        ]
    if reach == "redrive":
        return [(parent, batch, {"dead"}) for parent, batch in await redrives.open_batches(queue, ids)]
    # This follows `workflows.clean_up`, which does the deleting.
    engine = queue.session.engine
    gathers = await runtime.call(engine, queue.engine.checkpoints, ids, "children:")
    raised = await runtime.call(engine, queue.engine.checkpoints, ids, "cancelled:gather:") if gathers else []
    ended = {(row.job_id, row.name.replace("cancelled:gather:", "children:", 1)) for row in raised}
    return [
        (row.job_id, batch, _deleted_states(reach, has_ended=(row.job_id, row.name) in ended))
        for row in gathers
        for batch in Children.decode(row.value).batches
    ]


def _deleted_states(reach: Reach, *, has_ended: bool) -> set[str]:
    if reach == "erase":
        return set(get_args(State))
    return {"done"} if has_ended else {"done", "pending", "processing"}
