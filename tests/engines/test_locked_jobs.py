"""Calls that meet a job which an open transaction has locked.

SQLite is left out, because its transactions block every other writer. No transaction here ends before the other call has
returned, so a call that waited for the lock would fail.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.sample_queue import KINDS, SOON, STATES, SUCCESSORS, SampleQueue, control_queue
from support.wait import WAIT_TIMEOUT

pytestmark = pytest.mark.parametrize("engine", ["memory", "postgresql", "valkey"])

# Between them, these lock every job, always with unlocked ones around it.
POSITIONS = {"even": STATES[::2], "odd": STATES[1::2], "successors": list(SUCCESSORS)}


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1000)


@pytest.fixture
def store(url: str, clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open(url, clock=clock) as store:
        yield store


@pytest.fixture
def outside(store: rota.Store) -> Iterator[Callable[..., Any]]:
    """Makes a call outside the open transaction, which takes another thread, and returns its result."""
    with ThreadPoolExecutor(1) as thread:
        yield lambda call, *args, **kwargs: thread.submit(call, *args, **kwargs).result(WAIT_TIMEOUT)


def lock(sample: SampleQueue, job: rota.JobRecord, tx: Any) -> None:
    """Lock a job with a call that its state allows."""
    if job.state == "pending":
        assert sample.queue.enqueue_many([sample.spec(job.payload)], tx=tx) == [job.id]
    elif job.state == "processing":
        lease = sample.new_lease if job.id == sample.new_lease.id else sample.leases[job.payload]
        assert lease.ack(tx=tx)
    else:
        assert sample.queue.signal(job.id, "go", 1, tx=tx)


@pytest.mark.parametrize("position", POSITIONS)
@pytest.mark.parametrize("kind", KINDS)
def test_claims_and_sweeps_skip_locked_jobs(
    store: rota.Store, clock: ManualClock, outside: Callable[..., Any], kind: str, position: str
) -> None:
    """A locked job holds up at most its own group, and only until the rollback. Contract: C7, L10, Q15, X2."""
    sample = SampleQueue(store, "mail", kind)
    jobs = sample.queue.jobs()
    locked = [job for job in jobs if job.payload in POSITIONS[position] and job.state != "done"]
    locked_groups = {job.group for job in locked} - {None}
    unaffected = {job.payload for job in jobs if job not in locked and job.group not in locked_groups}

    with control_queue(clock, kind) as control:
        with store.transaction() as tx:
            for job in locked:
                lock(sample, job, tx)
            clock.advance(SOON + 1)
            expected = control.claim_all()

            claimed = outside(sample.claim_all)
            expired = outside(sample.queue.sweep_expired)

            assert [job.payload for job in locked if job.payload in claimed] == []
            assert unaffected.intersection(claimed) == unaffected.intersection(expected)
            assert [job for job in sample.queue.jobs() if job in locked] == locked
            tx.rollback()

        # Under a group's limit, another of its jobs may have taken the place of the locked one.
        groups = {job.payload: job.group or job.payload for job in jobs}
        assert sorted(map(groups.get, claimed + sample.claim_all())) == sorted(map(groups.get, expected))
        assert expired + sample.queue.sweep_expired() == control.queue.sweep_expired()
        assert {job.payload for job in sample.queue.jobs()} == {job.payload for job in control.queue.jobs()}
