"""Finding out what became of a job that is no longer stored."""

from __future__ import annotations

from collections.abc import Iterable

from rota.admin.status import removal_label
from rota.client.async_store import AsyncStore
from rota.records import AuditEntry

_PAGE_SIZE = 200  # An entry has up to 1,000 job IDs.


async def find_removal(store: AsyncStore, job_id: int) -> AuditEntry | None:
    """Return the audit entry in which an operator cancelled or deleted a job, if that is the job's latest one."""
    return (await find_removals(store, [job_id])).get(job_id)


async def find_removals(store: AsyncStore, job_ids: Iterable[int], since: float = 0) -> dict[int, AuditEntry]:
    """Like `find_removal`, in one pass over the log. It ends at `since`, a time before any of the removals."""
    unseen, after = set(job_ids), None
    removals: dict[int, AuditEntry] = {}
    while unseen and (entries := await store.audit_log(limit=_PAGE_SIZE, after=after)):
        for entry in entries:
            seen = unseen.intersection(entry.ids)
            unseen -= seen
            if seen and removal_label(entry):
                removals |= dict.fromkeys(seen, entry)
        if entries[-1].at < since:
            break
        after = entries[-1].id
    return removals
