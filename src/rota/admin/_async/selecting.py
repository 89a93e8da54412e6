"""Finding the queues of a selection, and a page of its jobs."""

from __future__ import annotations

from collections import defaultdict

from rota.client._async import paging
from rota.client.bound_queue import BoundQueue
from rota.client.selection import Selection
from rota.client.stores import AsyncStore
from rota.model.rows import JobRow

_SAMPLE_SIZE = 200
_MAX_SAMPLES = 50
_MAX_LOOKUPS = 10


async def locate(store: AsyncStore, selection: Selection) -> dict[str, list[int] | None]:
    """Return the queues to read, each with the selected IDs that it may have, or `None` for any."""
    ids = None if selection.ids is None else sorted(selection.ids)
    if selection.queue is not None:
        return {selection.queue: ids}
    if ids is None:
        return dict.fromkeys(await store.queues())
    if len(ids) > _MAX_LOOKUPS and len(names := await store.queues()) < len(ids):
        found = {name: await paging.existing(store.session, [(name, job_id) for job_id in ids]) for name in names}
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
