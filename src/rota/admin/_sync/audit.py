# Generated from _async/audit.py by tools/generate.py. Do not edit.
"""Finding out what became of a job that is no longer stored."""

from __future__ import annotations

from rota.admin.status import removal_label
from rota.client.stores import Store
from rota.records import AuditEntry

_PAGE_SIZE = 200  # An entry has up to 1,000 job IDs.


def find_removal(store: Store, job_id: int) -> AuditEntry | None:
    """Return the audit entry in which an operator cancelled or deleted a job, if that is the job's latest one."""
    after = None
    while entries := store.audit_log(limit=_PAGE_SIZE, after=after):
        for entry in entries:
            if job_id in entry.ids:
                return entry if removal_label(entry) else None
        after = entries[-1].id
    return None
