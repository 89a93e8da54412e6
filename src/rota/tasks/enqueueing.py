"""Enqueueing."""
# Written by tools/make_sync.py from the module with the same name and "_async": edit that one.

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from rota.client._sync.queue import Queue
from rota.client.transaction_base import Tx

if TYPE_CHECKING:
    from rota.client._sync.store import Store
    from rota.client.records import JobSpec


def enqueue(queue: Queue, payload: Any, *, tx: Tx = None, **options: Any) -> int:
    """Store a job and return its id, or minus the id of the job that has its key."""
    return queue._enqueue(queue._new_job(payload, **options), tx)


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
        jobs = [entries[index][0]._from_item(entries[index][1]) for index in indexes]
        stored.update(zip(indexes, entries[indexes[0]][0]._enqueue_many(jobs, tx), strict=True))
    return [stored[index] for index in range(len(entries))]
