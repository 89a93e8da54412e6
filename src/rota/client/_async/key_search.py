"""Searching the finished jobs for a unique key. No index has a key once it is free again."""

from __future__ import annotations

from rota.client._async import paging
from rota.client.bound_queue import BoundQueue
from rota.model import rules
from rota.model.rows import RowFilter
from rota.records import SearchResult, SearchResults

_PAGES, _PAGE_SIZE = 5, rules.CHUNK_SIZE


async def search_finished(queues: list[BoundQueue], key: str, after: int | None) -> SearchResults:
    """Search the newest done and dead jobs with IDs below `after`, at a cost that does not grow with their number.

    Each list of jobs is first read for an equal share. The remaining reads go to whichever list is furthest behind,
    because the result is complete only down to its cursor.
    """
    lists = [(queue, RowFilter(state)) for queue in queues for state in ("done", "dead")]
    cursors: dict[int, int] = {}
    found: list[tuple[int, str]] = []

    async def read(index: int, limit: int) -> None:
        queue, where = lists[index]
        rows, cursor = await paging.page(queue, where, limit, cursors.pop(index, after), newest_first=True, brief=True)
        found.extend((row.id, queue.name) for row in rows if row.unique_key == key)
        if cursor is not None:
            cursors[index] = cursor

    for index in range(len(lists)):
        await read(index, _PAGES * _PAGE_SIZE // len(lists) + 1)
    for _ in range(_PAGES):
        if cursors:
            await read(max(cursors, key=cursors.__getitem__), _PAGE_SIZE)
    end = max(cursors.values(), default=None)
    return SearchResults((SearchResult(name, job_id) for job_id, name in found if end is None or job_id >= end), end)
