"""A long-running store retains nothing from jobs that are gone (L8)."""

import gc
import tracemalloc
import weakref

import pytest

import rota
from rota.testing import ManualClock


@pytest.mark.long
@pytest.mark.parametrize("elapsed", [0, 2], ids=["frozen clock", "running clock"])
def test_memory_use_does_not_grow_with_throughput(store: rota.Store, clock: ManualClock, elapsed: int) -> None:
    queue = store.queue("mail", rate_per_group="10/s burst 5" if elapsed else None, keep_dead=10**6)
    # This job's timer stays at the root of the heap, so stale timers behind it are only freed by compaction.
    queue.enqueue("scheduled", delay=10**5)

    def memory_after(numbers: range) -> int:
        for n in numbers:
            name, outcome = str(n), ("ack", "fail", "cancel")[n % 3]
            queue.enqueue(n, group=name, unique_key=name, unique_for=elapsed, priority=n)
            assert queue.claim_one(visibility=10**6).retry(delay=0)
            job = queue.claim_one()
            assert queue.cancel(job.id) if outcome == "cancel" else getattr(job, outcome)()
            queue.pause(name, until=clock.now() + elapsed)
            queue.purge("dead")
            clock.advance(elapsed)
        gc.collect()
        snapshot = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/rota/engines/*")])
        return sum(trace.size for trace in snapshot.traces)

    tracemalloc.start()
    try:
        before = memory_after(range(100))
        assert memory_after(range(100, 1000)) - before < 10_000
    finally:
        tracemalloc.stop()


def test_ack_releases_the_published_object(store: rota.Store) -> None:
    """Contract: T6."""

    class Event:
        pass

    transport, event = store.transport("events"), Event()
    transport.publish("a", event)
    transport.publish("a", "next")
    lease = transport.claim()
    assert lease.event is event
    reference = weakref.ref(event)

    assert transport.ack(lease)

    del event, lease
    gc.collect()
    assert reference() is None
