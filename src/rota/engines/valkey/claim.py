"""Claiming, peeking and polling."""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from itertools import islice

from rota.core import rules
from rota.core.models import Claim, ClaimResult, JobRow, NextDue, Suspects
from rota.engines.base.statements import Steps
from rota.engines.valkey.keyspace import Keyspace
from rota.engines.valkey.queries import earliest_due
from rota.engines.valkey.records import decode_claim, decode_job
from rota.errors import EngineBusy, EngineUnavailable, OutcomeUnknown, RotaError


def claim(
    keyspace: Keyspace,
    prefixes: list[str],
    worker_id: str,
    n: int,
    visibility: int | None,
    min_priority: int | None,
    prefetch: int,
    suspects: Suspects,
) -> Steps[ClaimResult]:
    """Claim from the partitions in the given order, in calls of bounded size, until there are enough jobs."""
    claims: list[Claim] = []
    dead_ids: list[int] = []
    errors: list[RotaError] = []
    slots = keyspace.group_by_slot(prefixes)
    for slot in slots:
        while (wanted := min(n + prefetch - len(claims), rules.CHUNK_SIZE)) > 0:
            required = min(max(n - len(claims), 0), wanted)
            try:
                records, payloads, last_errors, dead, has_more = yield keyspace.call(
                    "claim",
                    slot[0],
                    prefixes=slot,
                    worker=worker_id,
                    n=required,
                    prefetch=wanted - required,
                    visibility=visibility,
                    min_priority=min_priority,
                    suspects=suspects,
                )
            except (EngineBusy, EngineUnavailable, OutcomeUnknown) as error:
                # Jobs that are already leased must reach the caller, and other cluster nodes may still be up.
                errors.append(error)
                break
            claims += map(decode_claim, records, payloads, last_errors)
            dead_ids += dead
            if suspects == "first" and claims and claims[-1].is_suspect:
                return ClaimResult(claims, dead_ids)
            if len(records) < wanted and not has_more:
                break
    if len(errors) == len(slots) and not claims and not dead_ids:
        raise next((error for error in errors if isinstance(error, OutcomeUnknown)), errors[0])
    return ClaimResult(claims, dead_ids)


def peek(keyspace: Keyspace, prefixes: list[str], n: int) -> Steps[list[JobRow]]:
    """Return the jobs that a claim would get. Across partitions, the order is an approximation."""
    pages = []
    for prefix in prefixes:
        rows = None
        while rows is None:  # The call only ran overdue timers.
            rows = yield keyspace.call("peek", prefix, n=n)
        pages.append([decode_job(row) for row in rows])
    return list(islice(heapq.merge(*pages, key=lambda job: (-job.priority, job.run_at)), max(n, 0)))


def poll(keyspace: Keyspace, queues: Sequence[str]) -> Steps[dict[str, NextDue]]:
    """Return when each non-empty queue may have work."""
    owners = _owners_by_prefix(keyspace, queues)
    slots = keyspace.group_by_slot([keyspace.store_prefix, *owners])
    replies = yield from keyspace.read_available([keyspace.call("poll", slot[0], prefixes=slot) for slot in slots])
    for _, _, partitioned_queues in replies:
        keyspace.remember_queues(partitioned_queues or ())
    if owners != _owners_by_prefix(keyspace, queues):
        return (yield from poll(keyspace, queues))

    due: dict[str, list[NextDue]] = {}
    for now, rows, _ in replies:
        for prefix, due_at, has_running_limit in rows:
            due.setdefault(owners[prefix.decode()], []).append(NextDue(now, due_at, bool(has_running_limit)))
    return {queue: earliest_due(partitions) for queue, partitions in due.items()}


def _owners_by_prefix(keyspace: Keyspace, queues: Sequence[str]) -> dict[str, str]:
    return {prefix: queue for queue in queues for prefix in keyspace.cached_partitions(queue)}
