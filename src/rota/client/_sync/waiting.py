# Generated from _async/waiting.py by tools/generate.py. Do not edit.
"""Ending the delay of many jobs at once, for the CLI and the dashboard."""

from __future__ import annotations

from rota.client._sync import paging
from rota.client._sync.queue import Queue
from rota.client.options import check_error_filters, job_filter
from rota.model.rows import Waiting
from rota.model.rules import FAILED
from rota.utils.tracebacks import error_cause

_PAGE_SIZE = 50


def run_matching(
    queue: Queue,
    state: Waiting,
    *,
    name: str | None = None,
    group: str | None = None,
    error: str | None = None,
    cause: str | None = None,
) -> list[int]:
    """Make the matching jobs ready, and return their IDs. `error` and `cause` work as in `DeadLetterFilter`."""
    check_error_filters(error, cause)
    readied: list[int] = []
    after = None
    while True:
        # Newest first, so that jobs which arrive in the meantime cannot keep this going.
        page = paging.page(queue.context, job_filter(state, group, name), _PAGE_SIZE, after, newest_first=True)
        for job in page.jobs:
            text = job.last_error or FAILED
            fingerprint = error_cause(text)
            is_match = cause in (None, fingerprint) and (error is None or error in text or error in fingerprint)
            if is_match and queue.run_now(job.id):
                readied.append(job.id)
        if (after := page.next) is None:
            return sorted(readied)
