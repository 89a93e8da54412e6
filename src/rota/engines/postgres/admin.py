"""Purging, sweeping and configuring."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from rota.engines.base.bulk import bulk_step
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres import limits, queries
from rota.engines.postgres.parameters import JSON, Handle, to_json, without_nulls
from rota.model import rules
from rota.model.rows import RowFilter

NEXT_ID = Statement("SELECT nextval('{schema}.id_sequence')")
PURGE_CHUNK = Statement(
    f"""SELECT {{schema}}.purge(%s, %s, array_agg(id) FILTER (WHERE state IS NOT NULL), %s),
        max(id) FILTER (WHERE state IS NULL)
    FROM {{schema}}.list_jobs(%s, %s, {JSON}, {rules.CHUNK_SIZE}, %s, false) WHERE id < %s"""
)
SWEEP = Statement("SELECT * FROM {schema}.sweep(%s, %s)")
PRUNE = Statement("SELECT {schema}.prune(%s, %s)")
SWEEP_KEYS = Statement("SELECT * FROM {schema}.sweep_keys(%s, %s, %s)")
FORGET_CALLBACKS = Statement("SELECT {schema}.forget_callbacks(%s, %s, %s)")
FORGET_KEYS = Statement("SELECT * FROM {schema}.forget_keys(%s, %s, %s)")
FORGET_GROUP = Statement("SELECT {schema}.forget_group(%s, %s)")
STORE_OPTIONS = Statement(f"SELECT {{schema}}.store_options(%s, %s, {JSON}, {JSON}, %s)")


def purge(queue: Handle, where: RowFilter) -> Steps[int]:
    """Delete matching jobs in chunks. Jobs enqueued meanwhile stay, such as the callback of a purged batch."""
    ((end_id,),) = yield NEXT_ID, ()
    now, name, encoded = queue.now(), queue.name, queries.encode_filter(where)
    total, cursor = 0, -1
    while cursor is not None:
        with bulk_step("purge", has_changes=total > 0):
            ((count, cursor),) = yield PURGE_CHUNK, (now, name, where.state, now, name, encoded, cursor, end_id)
        total += count
    return total


def sweep(queue: Handle) -> Steps[int]:
    """Clean up in chunks, and return the number of expired jobs that were dead-lettered."""
    total, has_more = 0, True
    while has_more:
        with bulk_step("sweep", has_changes=total > 0):
            ((expired, has_more),) = yield SWEEP, (queue.now(), queue.name)
        total += expired
    cursor: int | None = 0
    while cursor is not None:
        with bulk_step("sweep", has_changes=total > 0):
            ((cursor,),) = yield SWEEP_KEYS, (queue.now(), queue.name, cursor)
    return total


def prune(queue: Handle) -> Steps[bool]:
    """Delete one chunk of expired keys, groups and pauses, and return whether there may be more."""
    ((has_more,),) = yield PRUNE, (queue.now(), queue.name)
    return bool(has_more)


def forget_group(queue: Handle, group: str) -> Steps[None]:
    """Delete the state that outlives a group's jobs, in chunks."""
    has_more = True
    while has_more:
        ((has_more,),) = yield FORGET_CALLBACKS, (queue.now(), queue.name, group)
    cursor: str | None = ""
    while cursor is not None:
        ((cursor,),) = yield FORGET_KEYS, (queue.name, group, cursor)
    yield FORGET_GROUP, (queue.name, group)


def store_options(now: int | None, queue: str, options: dict[str, Any]) -> Steps[None]:
    """Store a handle's explicit options, or raise `ValueError` if they conflict with the stored ones."""
    return _update_options(now, queue, lambda stored: rules.merge_options(queue, stored, options))


def configure(now: int | None, queue: str, changes: dict[str, Any]) -> Steps[None]:
    """Change options. `None` restores an option's default."""
    return _update_options(now, queue, lambda stored: without_nulls(stored | changes))


def _update_options(now: int | None, queue: str, update: Callable[[dict[str, Any]], dict[str, Any]]) -> Steps[None]:
    """Apply `update` to the stored options by compare-and-swap."""
    outcome = "conflict"
    while outcome == "conflict":
        stored_json = yield from queries.options_json(queue)
        stored = json.loads(stored_json)
        wanted = update(stored)
        if wanted == stored:
            return
        options = rules.resolve_options(wanted)
        yield from limits.check_defined(queue, options.limits)
        row = {
            "name": queue,
            "options": to_json(wanted),
            "ordered": options.ordered,
            "transport": options.transport,
            "pause_on_dead": options.on_dead == "pause",
            "default_attempts": rules.default_attempts(options),
            "max_running_per_group": options.max_running_per_group,
            "limit_keys": rules.limit_keys(queue, options) or None,
            **limits.rate_columns("group_rate", options.rate_per_group),
        }
        own_limit = limits.encode_limit(rules.own_limit(queue), options.max_running, options.rate)
        error = rules.nonempty_queue_error(queue, stored, wanted)
        ((outcome,),) = yield STORE_OPTIONS, (now, stored_json, to_json(row), own_limit, error is not None)
        if error is not None and outcome == "not empty":
            raise error
