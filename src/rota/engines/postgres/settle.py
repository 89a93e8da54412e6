"""Settling and renewing leases."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from rota.core import tracebacks
from rota.core.models import Claim, Settlement
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.parameters import BIGINTS, JSON, WHOLE_QUEUE, to_bigints, to_json, without_nulls
from rota.errors import LeaseLost

ACK = Statement(f"SELECT {{schema}}.ack(%s, %s, {BIGINTS}, {BIGINTS})")
SETTLE = Statement(f"SELECT {{schema}}.settle(%s, %s, {JSON}, %s, %s)")
HEARTBEAT = Statement(f"SELECT {{schema}}.heartbeat(%s, %s, {JSON}, %s)")


def settle_jobs(
    now: int | None, queue: str, settlements: Sequence[Settlement], strict: bool, in_transaction: bool
) -> Steps[list[bool]]:
    """Apply outcomes and return which claims were valid. If a claim is repeated, only its first outcome counts."""
    if not settlements:
        return []
    by_token: dict[int, Settlement] = {}
    for settlement in settlements:
        by_token.setdefault(settlement.claim.token, settlement)
    if strict and len(by_token) < len(settlements):
        raise LeaseLost(f"a job of queue {queue!r} was settled twice in one call, so nothing was changed")

    for lost_token in (yield from _send(now, queue, by_token.values(), strict, in_transaction)):
        job_id = by_token.pop(lost_token).claim.id
        if strict:
            raise LeaseLost(f"the lease on job {job_id} of queue {queue!r} is no longer valid, so nothing was changed")
    return [by_token.pop(settlement.claim.token, None) is not None for settlement in settlements]


def _send(
    now: int | None, queue: str, settlements: Collection[Settlement], strict: bool, in_transaction: bool
) -> Steps[list[int]]:
    """Run the cheapest statement that can apply the settlements, and return the tokens of the lost leases."""
    only_plain_acks = all(settlement.outcome == "ack" and settlement.result is None for settlement in settlements)
    if only_plain_acks and not strict and not in_transaction:
        ids = to_bigints(settlement.claim.id for settlement in settlements)
        tokens = to_bigints(settlement.claim.token for settlement in settlements)
        ((lost,),) = yield ACK, (now, queue, ids, tokens)
    else:
        ((lost,),) = yield SETTLE, (now, queue, to_json(list(map(_encode, settlements))), strict, in_transaction)
    return list(lost)


def _encode(settlement: Settlement) -> dict[str, Any]:
    claim = settlement.claim
    fields = {
        "id": claim.id,
        "token": claim.token,
        "outcome": settlement.outcome,
        "delay": settlement.delay,
        "error": settlement.error,
        "cause": settlement.error and tracebacks.error_cause(settlement.error),
        "result": settlement.result,
        "wake_on": settlement.wake_on,
    }
    if settlement.pause is not None:
        fields["pause_group"] = WHOLE_QUEUE if settlement.pause == "queue" else claim.group
    return without_nulls(fields)


def heartbeat(
    now: int | None,
    queue: str,
    claims: Sequence[Claim],
    extend: int | None,
    progress: Sequence[str | None],
    in_transaction: bool,
) -> Steps[list[int | None]]:
    """Renew leases and return their deadlines, with `None` for each lost lease."""
    if not claims:
        return []
    leases = [
        {
            "id": claim.id,
            "token": claim.token,
            "extend": claim.visibility if extend is None else extend,
            "progress": update,
        }
        for claim, update in zip(claims, progress or [None] * len(claims), strict=True)
    ]
    ((deadlines,),) = yield HEARTBEAT, (now, queue, to_json(leases), in_transaction)
    return list(deadlines)
