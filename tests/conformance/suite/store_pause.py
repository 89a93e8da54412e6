"""The pause of a whole store."""

from __future__ import annotations

import json
from collections.abc import Callable
from concurrent.futures import wait
from functools import partial
from typing import Any

import pytest

from conformance.suite.fixtures import TIMEOUT, claimed
from rota.engines.protocol import Engine
from rota.model.rows import WorkerReport
from rota.records import Pause
from rota.testing.clock import ManualClock
from rota.utils.notifier import ThreadWaiter, queue_address
from rota.worker.maintenance.reporter import describe_worker


@pytest.mark.parametrize("partitions", [None, 4])
def test_store_pause_covers_present_and_future_queues(store: Any, partitions: int | None) -> None:
    """Contract: L13."""
    old, new, held = (store.queue(name, partitions=partitions) for name in ("old", "new", "held"))
    old.enqueue("running")
    running = old.claim_one()
    job_id = old.enqueue("old")
    held.enqueue("held")
    held.pause(reason="broken")

    assert (store.pause(reason="backup"), store.pause(reason="upgrade")) == (True, False)
    new.enqueue("new")
    assert running.ack()
    assert (claimed(old), claimed(new), old.peek(1)) == ([], [], [])
    assert store.get_pause() == Pause(1000, None, "upgrade")
    explanation = old.explain(job_id)
    assert (explanation.kind, explanation.advice) == ("store_paused", "resume it with store.resume()")
    for summaries in store.overview(), [queue.stats() for queue in (held, new, old)]:
        states = [(each.paused, each.paused_by, each.reason) for each in summaries]
        assert states == [(True, "queue", "broken"), (True, "store", "upgrade"), (True, "store", "upgrade")]

    assert (store.resume(), store.resume(), store.get_pause()) == (True, False, None)
    assert (claimed(old), claimed(new), claimed(held)) == (["old"], ["new"], [])


@pytest.mark.parametrize("partitions", [None, 4])
def test_store_pause_ends_at_its_time(store: Any, engine: Engine, clock: ManualClock, partitions: int | None) -> None:
    """Contract: L13, X7."""
    queue = store.queue("jobs", partitions=partitions)
    queue.enqueue(1)
    assert claimed(queue) == [1]
    queue.enqueue(2)
    store.pause(until=1060)

    assert engine.poll(["jobs"])["jobs"].due_at == 1_060_000_000
    clock.set(1059.999999)
    assert claimed(queue) == []
    clock.set(1060)
    assert (store.get_pause(), queue.stats().paused, claimed(queue)) == (None, False, [2])


def test_resuming_the_store_wakes_idle_consumers(store: Any, engine: Engine, queue: Any) -> None:
    """Contract: L13, X7."""
    store.pause()
    queue.enqueue(1)
    with engine.notifier.waiting(ThreadWaiter(queue_address(queue.name))) as waiter:
        store.resume()
        assert waiter.wait(TIMEOUT)


def test_store_pause_can_wait_for_running_jobs(
    store: Any, queue: Any, clock: ManualClock, in_thread: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Contract: L13."""
    for api in "_sync", "_async":
        monkeypatch.setattr(f"rota.client.{api}.fleet.WAIT_INTERVAL", 0.005)
    queue.enqueue_many([1, 2, 3])
    queue.claim_one("crashed", visibility=10)
    job = queue.claim_one("worker")
    store.pause()
    clock.advance(11)

    pause = in_thread(store.pause, wait=True)
    assert wait([pause], timeout=0.05).not_done
    job.ack()
    assert pause.result(TIMEOUT) is False

    with pytest.raises(ValueError, match="pause ended before"):
        store.pause(until=clock.now(), wait=True)


def test_changes_that_a_live_worker_would_ignore_are_refused(store: Any, engine: Engine, clock: ManualClock) -> None:
    """Contract: L13, R7."""
    about = describe_worker(["jobs"], [], concurrency=1, busy=0)
    older = {name: value for name, value in json.loads(about).items() if name != "claim_rules"}
    engine.monitoring.report(WorkerReport("old", json.dumps(older | {"version": "0.1.0"}), [], []))
    changes = store.pause, partial(store.configure, "jobs", group="a", max_running=1)

    for change in changes if engine.admits_first_release else ():
        with pytest.raises(ValueError, match=r"worker old \(Rota 0.1.0\) would ignore"):
            change()
    assert (store.get_pause(), store.queue("jobs").overrides()) == (None, [])
    store.resume()
    store.configure("jobs", group="a", max_running=None)

    clock.advance(31 if engine.admits_first_release else 0)
    engine.monitoring.report(WorkerReport("new", about, [], []))
    for change in changes:
        change()
