"""Claiming (L, Q3 to Q5)."""

from __future__ import annotations

from collections.abc import Sequence

from rota.core import rules
from rota.core.models import Claim, NextDue
from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey import merging
from rota.engines.valkey.jobs import read_claims, write_request
from rota.engines.valkey.queries import read_outlook

CLAIM = Statement("claim")


def claim(
    now: int | None,
    prefixes: Sequence[str],
    worker_id: str,
    n: int,
    visibility: int | None,
    min_priority: int | None,
    waits: bool,
) -> Steps[tuple[list[Claim], NextDue | None]]:
    """Hand out up to ``n`` jobs of partitions that lie on one server, the first ones first.

    ``waits``: the caller will wait for a wake-up if there are fewer, and gets the next_due then.
    """
    first, *others = prefixes
    claims: list[Claim] = []
    while len(claims) < n:
        wanted = min(n - len(claims), rules.CLEANUP_LIMIT)
        request = write_request(worker_id, wanted, visibility, min_priority, waits)
        reply = yield CLAIM, (first, now, request, *others)
        jobs, *outlooks = reply if isinstance(reply, list) else [reply]
        found = read_claims(worker_id, jobs)
        claims += found
        if jobs[:1] == b"0" and len(found) < wanted:
            return claims, merging.outlooks([read_outlook(values, 0) for values in outlooks]) if outlooks else None
    return claims, None
