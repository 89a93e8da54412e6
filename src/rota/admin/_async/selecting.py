"""Reading the jobs of a selection, and the descendants that would go along with them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Literal

from rota.client._async import cancellation, paging, redrives, runtime, workflows
from rota.client.bound_queue import BoundQueue
from rota.client.open_store import OpenStore
from rota.client.selection import Selection
from rota.client.stores import AsyncStore
from rota.engines.base.bulk import in_chunks
from rota.model.checkpoints import ChildBatch, Children
from rota.model.rows import JobRow, RowFilter

_SAMPLE_SIZE = 200
_MAX_SAMPLES = 50
_MAX_LOOKUPS = 10

Reach = Literal["delete", "cancel", "redrive"]
"""How a change is passed on to a workflow's descendants."""


async def locate(store: AsyncStore, selection: Selection) -> dict[str, list[int] | None]:
    """Return the queues to read, each with the selected IDs that it may have, or `None` for any."""
    ids = None if selection.ids is None else sorted(selection.ids)
    if selection.queue is not None:
        return {selection.queue: ids}
    if ids is None:
        return dict.fromkeys(await store.queues())
    if len(ids) > _MAX_LOOKUPS and len(names := await store.queues()) < len(ids):
        found = {name: await existing(store.session, [(name, job_id) for job_id in ids]) for name in names}
        # On Redis, queues can share an ID. The lookups below refuse that.
        if sum(map(len, found.values())) == len(set().union(*found.values())):
            return {name: sorted(part) for name, part in found.items() if part}
    by_queue = defaultdict(list)
    for job_id in ids:
        if job := await store.get_job(job_id):
            by_queue[job.queue].append(job_id)
    return dict(by_queue)


async def page(
    queue: BoundQueue, selection: Selection, limit: int, after: int | None, newest_first: bool
) -> paging.Page:
    """Return up to `limit` selected jobs for a list, at a cost that does not grow with the queue."""
    where = selection.engine_filter
    if selection.is_exact:
        return await paging.page(queue, where, limit, after, newest_first)
    found: list[JobRow] = []
    for _ in range(_MAX_SAMPLES):
        jobs, after = await paging.sample(queue, where, _SAMPLE_SIZE, after, newest_first)
        found += (job for job in jobs if selection.accepts(queue, job))
        if len(jobs) < _SAMPLE_SIZE or after is None or len(found) > limit:
            break
    return paging.Page([queue.record(job) for job in found[:limit]], found[limit - 1].id if found[limit:] else after)


async def existing(session: OpenStore, jobs: Iterable[tuple[str, int]]) -> set[int]:
    """Return the IDs of those jobs, given with their queues, that are still stored."""
    by_queue = defaultdict(set)
    for queue, job_id in jobs:
        by_queue[queue].add(job_id)
    return {
        job.id
        for queue, ids in by_queue.items()
        for chunk in in_chunks(sorted(ids))
        async for job in paging.scan(BoundQueue(session, queue), RowFilter(ids=chunk), len(chunk))
    }


async def descendants(queue: BoundQueue, ids: list[int], reach: Reach) -> dict[int, list[tuple[str, JobRow]]]:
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
    live = {"pending", "processing"}
    if reach == "cancel":
        return [(parent, batch, live) for parent, batch in await cancellation.open_gathers(queue, ids)]
    if reach == "redrive":
        return [(parent, batch, {"dead"}) for parent, batch in await redrives.open_batches(queue, ids)]
    # This follows `workflows.clean_up`, which does the deleting.
    engine = queue.session.engine
    gathers = await runtime.call(engine, queue.engine.checkpoints, ids, "children:")
    raised = await runtime.call(engine, queue.engine.checkpoints, ids, "cancelled:gather:") if gathers else []
    ended = {(row.job_id, row.name.replace("cancelled:gather:", "children:", 1)) for row in raised}
    return [
        (row.job_id, batch, {"done"} if (row.job_id, row.name) in ended else {"done", *live})
        for row in gathers
        for batch in Children.decode(row.value).batches
    ]
