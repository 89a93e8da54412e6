"""Sharing a store by name, closing it, and forking."""

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import rota
from rota.testing import ManualClock

URL = "memory://shared"


def test_unnamed_stores_are_private(queue: rota.Queue) -> None:
    queue.enqueue("x")

    with rota.open("memory://") as other:
        assert other.queues() == []


def test_named_store_exists_until_its_last_user_closes_it() -> None:
    with rota.open(URL) as second:
        with rota.open(URL) as first:
            queue = first.queue("mail")
            queue.enqueue("shared")
        with pytest.raises(rota.StoreClosed):
            queue.stats()
        assert second.queue("mail").claim_one().payload == "shared"

    with rota.open(URL) as third:
        assert third.queues() == []


def test_shared_store_requires_the_same_clock(clock: ManualClock) -> None:
    with rota.open(URL, clock=clock), rota.open(URL, clock=clock), pytest.raises(ValueError, match="another clock"):
        rota.open(URL)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_forked_child_gets_a_consistent_unlocked_copy() -> None:
    """Another thread has an open transaction, and is in the middle of an operation."""
    is_slow, entered, forked = threading.Event(), threading.Event(), threading.Event()

    class SlowClock:
        def now(self) -> float:
            if is_slow.is_set():
                is_slow.clear()
                entered.set()
                time.sleep(0.1)
            return 1000

    def hold_locks() -> None:
        with store.transaction() as tx:
            is_slow.set()
            job.ack(tx=tx)
            forked.wait(60)
            tx.rollback()

    with rota.open("memory://", clock=SlowClock()) as store, ThreadPoolExecutor(1) as pool:
        queue = store.queue("mail")
        queue.enqueue("x")
        job = queue.claim_one()
        holder = pool.submit(hold_locks)
        assert entered.wait(60)

        child = os.fork()
        if not child:
            try:
                os._exit(0 if queue.cancel(job.id) else 1)
            finally:
                os._exit(2)
        forked.set()
        holder.result(60)

        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert queue.stats().processing == 1
