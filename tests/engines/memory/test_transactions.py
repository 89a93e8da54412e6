"""Transactions of the memory engine are atomic and isolated, as on the other engines (X1, X2, X3)."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from rota.core.models import Claim, NewJob, Settlement
from rota.core.rules import DEFAULT_JOB_OPTIONS
from rota.engines.protocol import Engine, QueueEngine
from rota.errors import EngineBusy
from support.wait import PATIENCE


def job(payload: str, **values: object) -> NewJob:
    return NewJob(payload, DEFAULT_JOB_OPTIONS, **values)  # type: ignore[arg-type]


@pytest.fixture
def claim(queue: QueueEngine) -> Claim:
    """A claimed job, with another one that waits."""
    queue.enqueue_many([job("claimed"), job("waiting", unique_key="k")])
    (claim,) = queue.claim("worker", 1, None, None)
    return claim


def test_a_call_waits_for_a_transaction_that_ends_soon(engine: Engine, queue: QueueEngine, claim: Claim) -> None:
    """X2"""
    tx = engine.begin()
    tx.queue(queue).settle([Settlement(claim, "retry", 0)], strict=True)
    began = threading.Event()

    def cancel() -> bool:
        began.set()
        return queue.cancel(claim.id)

    with ThreadPoolExecutor(1) as other_thread:
        cancelled = other_thread.submit(cancel)
        assert began.wait(PATIENCE)
        tx.commit(lambda: None)
        assert cancelled.result(30)


def test_a_transaction_sees_its_own_keys(engine: Engine, queue: QueueEngine, claim: Claim) -> None:
    """Q15"""
    tx = engine.begin()
    inside = tx.queue(queue)
    new = inside.enqueue(job("new", unique_key="n"))

    assert inside.enqueue(job("newer", unique_key="n", on_conflict="replace")) == -new
    with pytest.raises(EngineBusy, match="'n'"):
        queue.enqueue(job("other", unique_key="n"))
    waiting = -inside.enqueue(job("same key", unique_key="k"))
    # Its run must see what the transaction changes.
    assert queue.claim("other", 9, None, None) == []
    tx.commit(lambda: None)
    assert {claim.id: claim.payload for claim in queue.claim("other", 9, None, None)} == {
        waiting: "waiting",
        new: "newer",
    }
