"""Finding the queues of a selection."""

from __future__ import annotations

from collections import defaultdict

from rota.client._async import paging
from rota.client.async_store import AsyncStore
from rota.client.selection import Selection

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
