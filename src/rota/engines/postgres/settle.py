"""Settling and renewing claims (Q6, Q7, Q9)."""

from __future__ import annotations

from collections.abc import Sequence

from rota.core import rules
from rota.core.models import Claim, Settlement
from rota.engines.base.statements import Statement, Steps
from rota.engines.postgres.admin import WHOLE_QUEUE
from rota.engines.postgres.arrays import numbers, some_numbers, some_texts, texts
from rota.errors import LeaseLost

ACK_ONE = Statement("SELECT {schema}.ack_one(%s, %s, %s, %s)")
ACK = Statement("SELECT {schema}.ack(%s, %s, %s, %s, %s)")
SETTLE = Statement("SELECT {schema}.settle(%s, %s, %s, %s, %s, %s, %s, %s, %s, %s)")
SETTLE_AND_PAUSE = Statement("SELECT {schema}.settle_and_pause(%s, %s, %s, %s, %s, %s, %s, %s, %s, %s, %s)")
ACK_IDS = Statement("SELECT {schema}.ack_ids(%s, %s, %s, %s, %s)")
HEARTBEAT = Statement("SELECT {schema}.heartbeat(%s, %s, %s, %s, %s, %s)")


def settle(now: int | None, queue: str, settlements: Sequence[Settlement], strict: bool = False) -> Steps[list[bool]]:
    if not settlements:
        return []
    has_only_acks = all(settlement.outcome == "ack" for settlement in settlements)
    if has_only_acks and len(settlements) == 1:
        # This short way does not know kept jobs, and leaves them and lost claims to the other one.
        claim = settlements[0].claim
        if (yield ACK_ONE, (now, queue, claim.id, claim.token))[0][0]:
            return [True]
    ids = numbers([settlement.claim.id for settlement in settlements])
    tokens = numbers([settlement.claim.token for settlement in settlements])
    if has_only_acks and len(settlements) > 1 and not strict:
        ((valid,),) = yield ACK, (now, queue, ids, tokens, some_texts([one.result for one in settlements]))
        return [True] * len(settlements) if valid is None else valid
    claims, outcomes, delays, errors, results, pauses = map(list, zip(*settlements, strict=True))
    # fmt: off
    values = (
        now, queue, ids, tokens, some_texts(outcomes, "ack"), some_numbers(delays), some_texts(errors),
        some_texts([error and rules.find_cause(error) for error in errors]),
        some_texts(results), strict,
    )
    # fmt: on
    if any(pauses):
        groups = [
            WHOLE_QUEUE if pause == "queue" else pause and claim.group
            for claim, pause in zip(claims, pauses, strict=True)
        ]
        ((valid,),) = yield SETTLE_AND_PAUSE, (*values, texts(groups))
    else:
        ((valid,),) = yield SETTLE, values
    if strict and not all(valid):
        raise LeaseLost(f"one of {len(settlements)} claims of queue {queue!r} is no longer valid, so nothing changed")
    return valid  # type: ignore[no-any-return]


def ack_ids(now: int | None, queue: str, ids: Sequence[int], worker_id: str, strict: bool = False) -> Steps[int]:
    ((count,),) = yield ACK_IDS, (now, queue, numbers(ids), worker_id, strict)
    if strict and count < len(ids):
        raise LeaseLost(f"worker {worker_id!r} has no valid claim of one of {len(ids)} jobs, so nothing changed")
    acked: int = count
    return acked


def heartbeat(
    now: int | None, queue: str, claims: Sequence[Claim], extend: int | None, progress: Sequence[str | None] = ()
) -> Steps[list[int | None]]:
    if not claims:
        return []
    # fmt: off
    ((deadlines,),) = yield HEARTBEAT, (
        now, queue,
        numbers([claim.id for claim in claims]),
        numbers([claim.token for claim in claims]),
        numbers([claim.visibility if extend is None else extend for claim in claims]),
        some_texts(progress),
    )
    # fmt: on
    renewed: list[int | None] = deadlines
    return renewed
