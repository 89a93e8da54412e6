"""Jobs for the tests of this folder."""

from __future__ import annotations

from typing import Any

from rota.core.models import Claim, NewJob
from rota.core.rules import DEFAULT_JOB_OPTIONS
from rota.engines.protocol import QueueEngine

SECOND = 1_000_000
HOUR = 3_600 * SECOND
JOB = NewJob('"payload"', DEFAULT_JOB_OPTIONS)


def job(payload: str = '"payload"', **values: Any) -> NewJob:
    return JOB._replace(payload=payload, **values)


def claim_one(queue: QueueEngine) -> Claim:
    (claim,) = queue.claim("worker", 1, None, None)
    return claim


def ack(queue: QueueEngine, *claims: Claim) -> None:
    assert queue.ack_many(claims) == [True] * len(claims)
