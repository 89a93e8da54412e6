"""Finding out what became of a job that is no longer stored."""

from __future__ import annotations

from rota.admin.status import removal_label
from rota.client.stores import AsyncStore
from rota.records import AuditEntry

_PAGE_SIZE = 200  # An entry has up to 1,000 job IDs.


async def find_removal(store: AsyncStore, job_id: int) -> AuditEntry | None:
    """Return the audit entry in which an operator cancelled or deleted a job, if that is the job's latest one."""
    after = None
    while entries := await store.audit_log(limit=_PAGE_SIZE, after=after):
        for entry in entries:
            if job_id in entry.ids:
                return entry if removal_label(entry) else None
        after = entries[-1].id
    return None
