# Generated from _async/failures.py by tools/generate.py. Do not edit.
"""Grouping failed jobs by their error, for selections that engines cannot apply."""

from __future__ import annotations

__lazy_modules__ = ["rota.records"]

from dataclasses import replace

from rota.client import conversions
from rota.client._sync import paging
from rota.client.bound_queue import BoundQueue
from rota.client.selection import Selection, died_at
from rota.model import rules
from rota.model.rows import ErrorGroupRow
from rota.records import ErrorGroup
from rota.utils.tracebacks import error_cause


def search_failures(queue: BoundQueue, selection: Selection, *, retrying: bool) -> list[ErrorGroup]:
    """Like `Queue.failures`, but read the jobs themselves, until `rules.COUNT_LIMIT` of them have matched."""
    where = selection.where
    filters = [where._replace(state="pending", waiting="retrying"), where._replace(state="processing")]
    times: dict[str, list[int]] = {}
    latest: dict[str, tuple[int, int, str]] = {}
    is_capped = False
    for part in filters if retrying else [where]:
        failed = replace(selection, where=part, by_failure=True)
        for jobs in paging.select(queue, failed, newest_first=True, brief=True):
            for job in jobs:
                if job.state == "processing" and job.attempts < 2:  # Its first attempt has not failed yet.
                    continue
                at, error = (
                    rules.latest_failure(job) if retrying else (died_at(job), job.last_error or job.reason or "")
                )
                cause = job.cause or error_cause(error)
                times.setdefault(cause, []).append(at)
                latest[cause] = max(latest.get(cause, (0, 0, "")), (at, job.id, error))
            if is_capped := sum(map(len, times.values())) >= rules.COUNT_LIMIT:
                break
    now, groups = queue.session.engine.now(), []
    for cause, failed_at in times.items():
        minutes = rules.count_minutes(failed_at, now, capped=False)
        row = ErrorGroupRow(cause, len(failed_at), is_capped, min(failed_at), *latest[cause], minutes)
        groups.append(conversions.error_group(row, retrying=retrying))
    return sorted(groups, key=lambda group: (-group.count, group.cause))
