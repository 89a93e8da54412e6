"""Enqueueing."""
# Written by tools/make_sync.py from the module with the same name and "_async": edit that one.

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from rota.client._sync.queue import Queue
from rota.client.session import Tx

if TYPE_CHECKING:
    from rota.client._sync.store import Store
    from rota.client.options import JobSpec


def enqueue(queue: Queue, payload: Any, *, tx: Tx = None, **options: Any) -> int:
    """Store a job and return its id, or minus the id of the job that has its key."""
    from rota.client.options import JobSpec

    on_conflict = options.pop('on_conflict', 'return')
    (result,) = queue.submit([queue.context.new_job(JobSpec(payload, **options), on_conflict)], tx=tx)
    return -result.id if result.is_duplicate else result.id


def enqueue_many(store: Store, entries: Sequence[tuple[Queue, JobSpec]], tx: Tx) -> list[int]:
    """Store items, each through its queue, or none of them. Return what ``enqueue`` would return for each."""
    places: dict[str, list[int]] = {}
    for index, (queue, _) in enumerate(entries):
        places.setdefault(queue.name, []).append(index)
    if tx is None and len(places) > 1:
        with store.transaction() as own:
            return enqueue_many(store, entries, own)
    stored = dict[int, int]()
    for indexes in places.values():
        jobs = [entries[index][0].context.new_job(entries[index][1]) for index in indexes]
        stored.update(zip(indexes, [-id if duplicate else id for id, duplicate in entries[indexes[0]][0].submit(jobs, tx=tx)], strict=True))
    return [stored[index] for index in range(len(entries))]
