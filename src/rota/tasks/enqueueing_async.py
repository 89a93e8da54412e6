"""Enqueueing with asyncio. ``tools/make_sync.py`` writes its sync form."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from rota.client._async.queue import AsyncQueue
from rota.client.session import Tx

if TYPE_CHECKING:
    from rota.client._async.store import AsyncStore
    from rota.client.options import JobSpec


async def enqueue(queue: AsyncQueue, payload: Any, *, tx: Tx = None, **options: Any) -> int:
    """Store a job and return its id, or minus the id of the job that has its key."""
    from rota.client.options import JobSpec

    on_conflict = options.pop('on_conflict', 'return')
    (result,) = await queue.submit([queue.context.new_job(JobSpec(payload, **options), on_conflict)], tx=tx)
    return -result.id if result.is_duplicate else result.id


async def enqueue_many(store: AsyncStore, entries: Sequence[tuple[AsyncQueue, JobSpec]], tx: Tx) -> list[int]:
    """Store items, each through its queue, or none of them. Return what ``enqueue`` would return for each."""
    places: dict[str, list[int]] = {}
    for index, (queue, _) in enumerate(entries):
        places.setdefault(queue.name, []).append(index)
    if tx is None and len(places) > 1:
        async with store.transaction() as own:
            return await enqueue_many(store, entries, own)
    stored = dict[int, int]()
    for indexes in places.values():
        jobs = [entries[index][0].context.new_job(entries[index][1]) for index in indexes]
        stored.update(zip(indexes, [-id if duplicate else id for id, duplicate in await entries[indexes[0]][0].submit(jobs, tx=tx)], strict=True))
    return [stored[index] for index in range(len(entries))]
