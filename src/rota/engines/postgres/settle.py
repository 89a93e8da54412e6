"""Settling and renewing leases."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.parameters import (
    BIGINTS,
    JSON,
    WHOLE_QUEUE,
    Handle,
    check_call_size,
    to_bigints,
    to_json,
    without_nulls,
)
from rota.errors import LeaseLost
from rota.model.rows import Claim, Settled, Settlement
from rota.utils import tracebacks
from rota.utils.units import utf8_size

ACK = Statement(f"SELECT o_lost, o_skipped FROM {{schema}}.ack(%s, %s, {BIGINTS}, {BIGINTS}, %s)")
SETTLE = Statement(f"SELECT o_lost, o_skipped, o_exhausted FROM {{schema}}.settle_jobs(%s, %s, {JSON}, %s, %s, %s)")
HEARTBEAT = Statement(f"SELECT {{schema}}.heartbeat(%s, %s, {JSON}, %s)")


def settle_jobs(
    queue: Handle, settlements: Sequence[Settlement], skip_locked: bool, strict: bool
) -> Steps[list[Settled]]:
    """Apply outcomes and return their jobs' states. If a claim is repeated, only its first outcome counts."""
    if not settlements:
        return []
    by_token: dict[int, Settlement] = {}
    for settlement in settlements:
        by_token.setdefault(settlement.claim.token, settlement)
    if strict and len(by_token) < len(settlements):
        raise LeaseLost(f"a job of queue {queue.name!r} was settled twice in one call, so nothing was changed")

    lost_tokens, skipped_ids, exhausted_ids = yield from _send(queue, by_token.values(), skip_locked, strict)
    for lost_token in lost_tokens:
        job_id = by_token.pop(lost_token).claim.id
        if strict:
            raise LeaseLost(
                f"the lease on job {job_id} of queue {queue.name!r} is no longer valid, so nothing was changed"
            )
    return [
        None
        if each.claim.id in skipped_ids
        else by_token.pop(each.claim.token, None) is not None
        and each.stored_state(is_exhausted=each.claim.id in exhausted_ids)
        for each in settlements
    ]


def _send(
    queue: Handle, settlements: Collection[Settlement], skip_locked: bool, strict: bool
) -> Steps[tuple[list[int], list[int], list[int]]]:
    """Run the cheapest suitable statement. Return lost leases' tokens, and the IDs of skipped and exhausted jobs."""
    only_plain_acks = all(settlement.outcome == "ack" and settlement.result is None for settlement in settlements)
    if only_plain_acks and not strict and not queue.in_transaction:
        ids = to_bigints(settlement.claim.id for settlement in settlements)
        tokens = to_bigints(settlement.claim.token for settlement in settlements)
        ((lost, skipped),) = yield ACK, (queue.now(), queue.name, ids, tokens, skip_locked)
        exhausted = None
    else:
        encoded = to_json(list(map(_encode, settlements)))
        check_call_size(utf8_size(encoded))
        values = queue.now(), queue.name, encoded, skip_locked, strict, queue.in_transaction
        ((lost, skipped, exhausted),) = yield SETTLE, values
    return lost or [], skipped or [], exhausted or []


def _encode(settlement: Settlement) -> dict[str, Any]:
    claim = settlement.claim
    fields = {
        "id": claim.id,
        "token": claim.token,
        "outcome": _encode_outcome(settlement),
        "delay": settlement.delay,
        "error": settlement.error,
        "cause": settlement.error and tracebacks.error_cause(settlement.error),
        "result": settlement.result,
        "wake_on": settlement.wake_on,
        "wake_on_cancel": settlement.wake_on_cancel or None,
        "is_cancelled": settlement.is_cancelled or None,
    }
    if settlement.pause is not None:
        fields["pause_group"] = WHOLE_QUEUE if settlement.pause == "queue" else claim.group
        fields["pause_for"] = settlement.pause_for
    return without_nulls(fields)


def _encode_outcome(settlement: Settlement) -> str:
    """Fold `is_last` into the outcome, since the SQL type `settlement` has no field for it."""
    if not settlement.is_last:
        return settlement.outcome
    return "last retry unless cancelled" if settlement.wake_on_cancel else "last retry"


def heartbeat(
    queue: Handle, claims: Sequence[Claim], extend: int | None, progress: Sequence[str | None]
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
            "keep_done": claim.keep_done,
        }
        for claim, update in zip(claims, progress or [None] * len(claims), strict=True)
    ]
    ((deadlines,),) = yield HEARTBEAT, (queue.now(), queue.name, to_json(leases), queue.in_transaction)
    return list(deadlines)
