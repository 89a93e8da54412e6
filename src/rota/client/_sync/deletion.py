# Generated from _async/deletion.py by tools/generate.py. Do not edit.
"""Deleting jobs that were selected beforehand."""

from __future__ import annotations

from rota.client._sync import paging, runtime
from rota.client.bound_queue import BoundQueue
from rota.model.rows import RowFilter


def delete_jobs(queue: BoundQueue, where: RowFilter, ids: list[int]) -> list[int]:
    """Delete those of the jobs that match, and return their IDs."""
    scope = queue.session.autocommit()
    count = runtime.call(scope.runner, queue.engine.purge, where._replace(ids=ids))
    scope.wake(queue.address)
    if count == len(ids):
        return ids
    # Engines only report a number. If more jobs are gone than that, the others have just finished, and those are most
    # likely the oldest.
    gone = sorted(set(ids) - paging.existing(queue.session, [(queue.name, job_id) for job_id in ids]))
    return gone[len(gone) - count :]
