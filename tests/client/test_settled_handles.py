"""Heartbeats for jobs that their holder has already settled. Contract: Q7."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest

import rota
from rota.testing import ManualClock


@pytest.mark.parametrize("method", ["ack", "retry", "fail", "release"])
def test_a_settled_job_is_not_lost(queue: Any, method: str) -> None:
    queue.enqueue_many(["settled", "running", "cancelled"])
    settled, running, cancelled = jobs = queue.claim_batch(n=3)
    assert getattr(settled, method)()
    assert not settled.ack()
    queue.cancel(cancelled.id)
    assert not cancelled.ack()

    assert [job.id for job in queue.heartbeat_batch(jobs)] == [cancelled.id]
    assert [job.is_lost for job in (settled, running, cancelled)] == [False, False, True]


def test_an_ack_that_was_rolled_back_does_not_count(clock: ManualClock) -> None:
    with rota.open("memory://", clock=clock) as store:
        queue = store.queue("mail", visibility=30)
        queue.enqueue("hello")
        job = queue.claim_one()
        with suppress(KeyError), store.transaction() as tx:
            job.ack(tx=tx)
            raise KeyError

        clock.advance(20)
        assert queue.heartbeat_batch([job]) == []
        assert job.claim_expires_at == clock.now() + 30
        queue.cancel(job.id)
        assert queue.heartbeat_batch([job]) == [job]
