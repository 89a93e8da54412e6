"""Settling and renewing claims (Q6, Q7, Q9)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rota.core import rules
from rota.core.models import Claim, Settlement
from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey.jobs import to_claim, to_id
from rota.errors import LeaseLost

ACK = Statement("ack")
ACK_IDS = Statement("ack_ids")
SETTLE = Statement("settle")
HEARTBEAT = Statement("heartbeat")

# Lua passes at most 8,000 values to a command.
_MANY = 4_000
# How many values a settlement has.
VALUES = 7


def settle(
    now: int | None, prefix: str, queue: str, settlements: Sequence[Settlement], strict: bool
) -> Steps[list[bool]]:
    if not strict and all(one.outcome == "ack" and one.result is None for one in settlements):
        valid: list[bool] = []
        for first in range(0, len(settlements), _MANY):
            some = settlements[first : first + _MANY]
            reply = yield ACK, (prefix, now, b"".join(to_claim(one.claim) for one in some))
            valid += (one == b"1"[0] for one in reply)
        return valid
    reply = yield SETTLE, (prefix, now, int(strict), *write_settlements(settlements))
    if strict and not reply:
        raise lease_lost(queue, len(settlements))
    return [bool(one) for one in reply or [0] * len(settlements)]


def write_settlements(settlements: Sequence[Settlement]) -> list[Any]:
    """Return settlements as the functions take them."""
    values: list[Any] = []
    for claim, outcome, delay, error, result, pause in settlements:
        cause = rules.find_cause(error) if error else ""
        values += (
            to_claim(claim),
            outcome,
            "" if delay is None else delay,
            error or "",
            cause,
            result or "",
            pause or "",
        )
    return values


def lease_lost(queue: str, count: int) -> LeaseLost:
    """Return the error for claims of which one is not valid (X3)."""
    return LeaseLost(f"one of {count} claims of queue {queue!r} is no longer valid, so nothing changed")


def ack_ids(now: int | None, prefix: str, queue: str, ids: Sequence[int], worker_id: str, strict: bool) -> Steps[int]:
    count: int = yield ACK_IDS, (prefix, now, worker_id, int(strict), *map(to_id, ids))
    if count < 0:
        raise LeaseLost(f"worker {worker_id!r} has no valid claim of one of {len(ids)} jobs, so nothing changed")
    return count


def heartbeat(
    now: int | None, prefix: str, claims: Sequence[Claim], extend: int | None, progress: Sequence[str | None]
) -> Steps[list[int | None]]:
    values: list[Any] = []
    for claim, text in zip(claims, progress or [None] * len(claims), strict=True):
        values += to_claim(claim), claim.visibility if extend is None else extend, text or ""
    deadlines = yield HEARTBEAT, (prefix, now, *values)
    return [deadline or None for deadline in deadlines]
