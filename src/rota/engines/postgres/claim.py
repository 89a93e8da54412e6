"""Claiming (L, Q3 to Q5)."""

from __future__ import annotations

from rota.core.models import Claim
from rota.engines.base.statements import Statement, Steps

# The visibility of a job is that of its stamp, and a claim may have another one.
_COLUMNS = ", ".join("claim_expires_at - claimed_at" if name == "visibility" else f'"{name}"' for name in Claim._fields)
CLAIM = Statement(f"SELECT {_COLUMNS} FROM {{schema}}.claim(%s, %s, %s, %s, %s, %s)")

# How often a claim looks again while another one gives free places to jobs.
_PATIENCE = 3


def claim(
    now: int | None, queue: str, worker_id: str, n: int, visibility: int | None, min_priority: int | None
) -> Steps[list[Claim]]:
    claims: list[Claim] = []
    looks = 0
    while True:
        rows = yield CLAIM, (now, queue, worker_id, n - len(claims), visibility, min_priority)
        found = [Claim._make(row) for row in rows]
        again = [row for row in found if row.id is None]
        claims += sorted((row for row in found if row.id is not None), key=lambda row: row.token)
        if not again:
            return claims
        if not again[0].attempts:
            looks += 1
            if looks > _PATIENCE:
                return claims
