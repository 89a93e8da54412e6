"""Control: cancel, run now, purge, pause, resume, and the options of the line (Q10, L7, L9)."""

from __future__ import annotations

import json
from typing import Any

from rota.core import rules
from rota.core.models import JobFilter
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres import limits, queries
from rota.engines.postgres.arrays import numbers

CANCEL = Statement("SELECT {schema}.cancel(%s, %s, %s)")
RUN_NOW = Statement("SELECT {schema}.run_now(%s, %s, %s)")
FORGET = Statement("SELECT {schema}.forget(%s, %s, %s)")
PURGE = Statement(
    "SELECT {schema}.forget(now, queue, ids) + {schema}.cancel(now, queue, ids)"
    " FROM (SELECT %s::bigint, %s::text, %s::bigint[]) selected (now, queue, ids)"
)
NEXT_NUMBER = Statement("SELECT nextval('{schema}.counter')")
PAUSE = Statement("SELECT {schema}.pause(%s, %s, %s, %s, %s)")
RESUME = Statement("SELECT {schema}.resume(%s, %s, %s)")
OPTIONS = Statement("SELECT options FROM {schema}.queues WHERE name = %s")
STORE_OPTIONS = Statement(
    "SELECT o_stored, o_live FROM {schema}.store_options(%s, %s, %s, %s, %s, %s, %s, %s, %s, %s, %s, %s, "
    "%s, %s, %s, %s, %s)"
)

# The whole queue in the table of suspensions. No group has this name, because names are not empty (P4).
WHOLE_QUEUE = ""


def cancel(now: int | None, queue: str, job_id: int) -> Steps[bool]:
    ((count,),) = yield CANCEL, (now, queue, numbers([job_id]))
    return bool(count)


def run_now(now: int | None, queue: str, job_id: int) -> Steps[bool]:
    ((changed,),) = yield RUN_NOW, (now, queue, job_id)
    return bool(changed)


def purge(now: int | None, queue: str, selected: JobFilter) -> Steps[int]:
    """Delete jobs in rounds. Each is a transaction of its own, so that other calls do not wait long (C8).

    Jobs that come meanwhile stay, such as the callback of a batch that ends here.
    """
    ((end,),) = yield NEXT_NUMBER, ()
    deletion = FORGET if selected.state in ("done", "dead") else CANCEL if selected.state else PURGE
    purged, last, size = 0, -1, rules.CLEANUP_LIMIT
    while size == rules.CLEANUP_LIMIT:
        found = yield from queries.find(now, queue, selected, rules.CLEANUP_LIMIT, last)
        # As a condition of the statement, this could mislead the planner.
        ids = [id for id in found if id < end]
        if ids:
            ((count,),) = yield deletion, (now, queue, numbers(ids))
            purged, last = purged + count, ids[-1]
        size = len(ids)
    return purged


def pause(now: int | None, queue: str, group: str | None, reason: str | None, until: int | None) -> Steps[bool]:
    ((changed,),) = yield PAUSE, (now, queue, group or WHOLE_QUEUE, reason, until)
    return bool(changed)


def resume(now: int | None, queue: str, group: str | None) -> Steps[bool]:
    ((changed,),) = yield RESUME, (now, queue, group or WHOLE_QUEUE)
    return bool(changed)


def read_options(queue: str) -> Steps[tuple[str | None, dict[str, Any]]]:
    """Return the stored options of a line as text and as a dict."""
    rows = yield OPTIONS, (queue,)
    return (rows[0][0], json.loads(rows[0][0])) if rows else (None, {})


def store_options(now: int | None, queue: str, given: dict[str, Any]) -> Steps[None]:
    """Store the options that a handle names, or raise ``ValueError`` if others are stored (L9)."""
    while True:
        before, stored = yield from read_options(queue)
        merged = rules.merge_options(queue, stored, given)
        if merged == stored or (yield from _write_options(now, queue, before, stored, merged)):
            return


def configure(now: int | None, queue: str, changes: dict[str, Any]) -> Steps[None]:
    while True:
        before, stored = yield from read_options(queue)
        changed = {name: value for name, value in (stored | changes).items() if value is not None}
        if changed == stored or (yield from _write_options(now, queue, before, stored, changed)):
            return


def _write_options(
    now: int | None, queue: str, before: str | None, stored: dict[str, Any], wanted: dict[str, Any]
) -> Steps[bool]:
    """Return whether the stored options were still the expected ones."""
    options = rules.resolve_options(wanted)
    limit_columns = yield from limits.columns(queue, options)
    refusal = rules.find_refusal(queue, stored, wanted)
    # fmt: off
    ((was_stored, has_jobs),) = yield STORE_OPTIONS, (
        now, queue, before, json.dumps(wanted, sort_keys=True), options.ordered, options.transport,
        options.on_dead == "pause", options.max_running_per_group, *limit_columns, refusal is not None,
    )
    # fmt: on
    if has_jobs and refusal is not None:
        raise refusal
    return bool(was_stored)
