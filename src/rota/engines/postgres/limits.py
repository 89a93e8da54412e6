"""Limits and rates (section R). Claims apply them in ``functions/12_limits.sql``."""

from __future__ import annotations

from typing import Any

from rota.core import rates, rules
from rota.core.models import LimitRow, NextDue, QueueOptions
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.arrays import texts

DEFINE = Statement("SELECT {schema}.define_limit(%s, %s, %s, %s, %s, %s)")
LIST = Statement(
    """SELECT * FROM {schema}.limit_rows(%s, ARRAY(SELECT key FROM {schema}.limits
    WHERE key >= 'shared:' AND key < 'shared;'))"""
)
OF_QUEUE = Statement(
    """SELECT r.* FROM {schema}.queues q CROSS JOIN LATERAL {schema}.limit_rows(%s, q.limits) r
    WHERE q.name = %s AND q.limits IS NOT NULL"""
)
KNOWN = Statement("SELECT key FROM {schema}.limits WHERE key = ANY (%s::text[])")
OUTLOOK = Statement("SELECT * FROM {schema}.next_due(%s, %s, %s)")


def define(now: int | None, key: str, max_running: int | None, rate: str | None) -> Steps[None]:
    """Define a limit, or change it."""
    yield DEFINE, (now, key, max_running, rate, *_gap_and_burst(rate))


def list_shared(now: int | None) -> Steps[list[LimitRow]]:
    """Return the limits that queues can share, by name."""
    return _rows((yield LIST, (now,)))


def of_queue(now: int | None, queue: str) -> Steps[list[LimitRow]]:
    """Return the limits of a queue, and how much of them is used."""
    return _rows((yield OF_QUEUE, (now, queue)))


def _rows(found: Any) -> list[LimitRow]:
    return [LimitRow(rules.limit_name(key), *values) for key, *values in found]


def columns(queue: str, options: QueueOptions) -> Steps[tuple[Any, ...]]:
    """Return the limits of a queue as ``store_options`` takes them. Raises ``ValueError`` if one does not exist."""
    if options.limits:
        known = {key for (key,) in (yield KNOWN, (texts(map(rules.shared_limit, options.limits)),))}
        if unknown := [name for name in options.limits if rules.shared_limit(name) not in known]:
            raise rules.unknown_limit(queue, unknown)
    keys = rules.limit_keys(queue, options)
    own = options.max_running, options.rate, *_gap_and_burst(options.rate)
    return texts(keys) if keys else None, *_gap_and_burst(options.rate_per_group), rules.own_limit(queue), *own


def _gap_and_burst(rate: str | None) -> tuple[int | None, int | None]:
    parsed = None if rate is None else rates.parse(rate)
    return (None, None) if parsed is None else (parsed.gap, parsed.burst)


def next_due(now: int | None, queue: str, elapsed: int = 0) -> Steps[NextDue]:
    """Return when a claim that found nothing may find a job."""
    (row,) = yield OUTLOOK, (now, queue, elapsed)
    return rules.next_due(*row)
