"""Workers on ordered queues, group limits and transports."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.wait import until
from support.workers import HandlerApp, as_style, counts, is_empty


@pytest.mark.parametrize("kind", ["ordered queue", "transport"])
def test_ordered_groups_stay_in_order_across_retries_and_workers(
    store: rota.Store, running: Any, style: str, kind: str
) -> None:
    lock, order, active = threading.Lock(), defaultdict[str | None, list[Any]](list), defaultdict[str | None, int](int)

    def act(job: Any) -> None:
        with lock:
            active[job.group] += 1
            assert active[job.group] == 1
        time.sleep(0.001)
        with lock:
            active[job.group] -= 1
        if job.payload % 5 == 0 and job.attempts == 1:
            raise rota.Retry(delay=0)
        order[job.group].append(job.payload)

    async def act_async(job: rota.AsyncJob) -> None:
        act(job)

    if kind == "transport":
        for number in range(60):
            store.transport("q").publish(f"g{number % 3}", number)
    else:
        items = [rota.JobSpec(number, group=f"g{number % 3}") for number in range(60)]
        store.queue("q", ordered=True).enqueue_many(items)
    for _ in range(2):
        worker = HandlerApp(store)
        options: Any = {} if kind == "transport" else {"ordered": True}
        worker.handles("q", concurrency=4, **options)(act if style == "sync" else act_async)
        running(worker)
    until(lambda: sum(map(len, order.values())) == 60)
    assert order == {f"g{group}": list(range(group, 60, 3)) for group in range(3)}


def test_group_limit_holds_across_workers(store: rota.Store, running: Any) -> None:
    lock, active, peak = threading.Lock(), defaultdict[str | None, int](int), defaultdict[str | None, int](int)

    def handle(job: rota.Job) -> None:
        with lock:
            active[job.group] += 1
            peak[job.group] = max(peak[job.group], active[job.group])
        until(lambda: job.group == "small" or peak["large"] >= 2)
        time.sleep(0.005)
        with lock:
            active[job.group] -= 1

    queue = store.queue("q", max_running_per_group=2)
    queue.enqueue_many([rota.JobSpec(number, group="large") for number in range(40)])
    queue.enqueue_many([rota.JobSpec(number, group="small") for number in range(3)])
    workers = [HandlerApp(store), HandlerApp(store)]
    for worker in workers:
        worker.handles("q", max_running_per_group=2, concurrency=5)(handle)
        running(worker)
    until(lambda: is_empty(queue))
    assert peak["large"] == 2 >= peak["small"]


def test_worker_stores_declared_queue_options(manual_store: rota.Store) -> None:
    worker = HandlerApp(manual_store)
    worker.handles("q", max_running_per_group=1, on_dead="pause")(lambda payload: None)
    manual_store.queue("q").enqueue(1)
    assert worker.drain_one()
    with pytest.raises(ValueError, match="max_running_per_group=1, but this handle has max_running_per_group=2"):
        manual_store.queue("q", max_running_per_group=2).enqueue(1)


def test_dead_job_pauses_its_group_with_on_dead_pause(manual_store: rota.Store, clock: ManualClock) -> None:
    worker, seen = HandlerApp(manual_store), list[Any]()

    @worker.handles("q", ordered=True, on_dead="pause")
    def handle(job: rota.Job) -> None:
        seen.append((job.group, job.payload))
        if job.payload == "bad":
            raise rota.Fail("on purpose")

    queue = manual_store.queue("q", ordered=True)
    bad, *_ = queue.enqueue_many([rota.JobSpec(payload, group="a") for payload in ("bad", "next")])
    queue.enqueue("other", group="b")
    assert worker.drain(advance=clock) == 2
    assert sorted(seen) == [("a", "bad"), ("b", "other")]
    queue.redrive([bad])
    assert queue.resume("a")
    assert worker.drain_one()
    assert seen[-1] == ("a", "bad")


@pytest.mark.parametrize("kind", ["queue", "transport"])
def test_min_priority_leaves_lower_priorities_alone(manual_store: rota.Store, kind: str) -> None:
    worker, seen = HandlerApp(manual_store), list[int]()
    worker.handles("q", min_priority=5)(lambda job: seen.append(job.priority))
    for number in range(20):
        if kind == "queue":
            manual_store.queue("q").enqueue(number, priority=number % 2 * 5)
        else:
            manual_store.transport("q").publish(f"g{number}", number, number % 2 * 5)
    assert worker.drain() == 10
    assert seen == [5] * 10


def test_event_with_expired_lease_is_redelivered(store: rota.Store, running: Any, style: str) -> None:
    worker = HandlerApp(store)
    worker.handles("t", visibility=5)(as_style(style, lambda payload: None))
    store.transport("t").publish("g", 1)
    assert store.transport("t").claim("crashed", visibility=0.2) is not None
    running(worker)
    until(lambda: counts(worker) == {"acked": 1})
