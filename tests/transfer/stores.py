"""Helpers for filling a store with every kind of state, and for comparing stores."""

from __future__ import annotations

import json
import random
from collections.abc import Container
from typing import Any

import rota
from rota.client import transfer
from rota.engines.protocol import Engine
from rota.testing import ManualClock

START = 1_800_000_000
QUEUES: dict[str, dict[str, Any]] = {
    "plain": {},
    "groups": {},
    "one": {"max_running_per_group": 1},
    "two": {"max_running_per_group": 2, "on_dead": "pause"},
    "ordered": {"ordered": True, "on_dead": "pause"},
    "limited": {"rate": "30/m", "rate_per_group": "10/m", "limits": ["api"]},
}


def fill(store: rota.Store, clock: ManualClock, seed: int, steps: int = 300) -> None:
    """Apply a random mix of producer, consumer and admin operations to queues of every kind."""
    rng = random.Random(seed)
    store.set_limit("api", max_running=5, rate="100/m")
    queues = [store.queue(name, backoff=3, keep_done=600, **options) for name, options in QUEUES.items()]
    events = store.transport("events", max_attempts=4)
    claimed: list[Any] = []
    for number in range(steps):
        queue = rng.choice(queues)
        action = rng.choice(["enqueue"] * 5 + ["claim"] * 4 + ["settle"] * 3 + ["publish", "consume", "wait", "admin"])
        if action == "enqueue":
            queue.enqueue(
                {"number": number, "text": 'a "tëxt" \\ \n 😀'},
                group=None if queue.name == "plain" else rng.choice(["a", "b", "ü", None]),
                priority=rng.choice([0, 0, 0, 5, -5]),
                delay=rng.choice([None, None, None, 20, 500]),
                expires=rng.choice([None, None, None, None, 5, 300]),
                unique_key=(key := rng.choice([None, None, f"key-{number % 7}"])),
                unique_for=None if (period := rng.choice([None, 0, 5, 5_000])) is None or not key else period,
                unique_until="start" if key and period is None else None,
                headers=rng.choice([None, {"trace": str(number)}]),
                max_attempts=rng.choice([None, 1, 2, 3]),
            )
        elif action == "publish":
            events.publish(rng.choice("xyz"), {"event": number}, priority=rng.choice([0, 3]))
        elif action == "claim":
            claimed += queue.claim_batch("worker", rng.choice([1, 1, 3]), visibility=rng.choice([5, 60]))
        elif action == "consume":
            lease = events.claim("worker")
            claimed += [lease.job] if lease else []
        elif action == "settle" and claimed:
            _settle(claimed.pop(rng.randrange(len(claimed))), rng)
        elif action == "wait":
            clock.advance(rng.choice([0.5, 3, 10]))
        elif action == "admin":
            _administer(store, queue, rng)
    queue = queues[0]
    with_result = queue.enqueue("with a result", keep_done=100_000)
    _batches(store, queue)
    store.schedules.put("nightly", "30 2 * * *", rota.JobSpec({"report": 1}, queue="plain"), tz="Europe/Berlin")
    store.schedules.put("paused", 90, rota.JobSpec("x", queue="new"))
    store.schedules.pause("paused", reason="holidays")
    store.queue("paused").enqueue(1)
    store.queue("paused").pause(reason="by a person", until=START + 100_000)
    store.queue("groups").pause("without jobs", reason="later")
    store.log_action("ada@office", "rota redrive plain", queue="plain", ids=[with_result])
    # Let every lease expire, and dead-letter the jobs that were on their last attempt.
    clock.advance(61)
    for name in store.queues():
        store.queue(name).claim_one(min_priority=100)


def _settle(job: Any, rng: random.Random) -> None:
    outcome = rng.choice(["ack", "ack", "retry", "later", "fail", "release", "crash"])
    if outcome == "ack":
        job.ack({"result": job.id})
    elif outcome == "retry":
        job.retry(ValueError(f"number {job.id}"))
    elif outcome == "later":
        job.retry("not yet", delay=rng.choice([5, 400]))
    elif outcome == "fail":
        job.fail(RuntimeError("broken"))
    elif outcome == "release":
        job.release()


def _administer(store: rota.Store, queue: rota.Queue, rng: random.Random) -> None:
    action = rng.choice(["redrive", "sweep", "resume", "pause", "cancel"])
    if action == "redrive":
        queue.redrive(where=rota.DeadLetterFilter(), limit=1)
    elif action == "sweep":
        queue.sweep_expired()
    elif action == "resume":
        queue.resume("a")
    elif action == "pause":
        queue.pause("b", reason="b waits")
    elif jobs := queue.jobs("pending", limit=1):
        queue.cancel(jobs[0].id)


def _batches(store: rota.Store, queue: rota.Queue) -> None:
    queue.start_batch([1, 2, 3], then=rota.JobSpec("after all", queue="plain"), name="open")
    queue.start_batch([], then=rota.JobSpec("at once", queue="plain"), name="empty")
    failing = store.queue("failing", max_attempts=1, keep_dead=10)
    failing.start_batch([4], then=rota.JobSpec("if done", queue="plain"), when="done")
    failing.claim_batch("worker", 1)[0].fail("no")


def snapshot(store: rota.Store) -> set[str]:
    """Return the store's records, without the details that engines may represent differently."""
    return engine_snapshot(store.session.engine)


def engine_snapshot(engine: Engine, skip: Container[str] = ("rate",)) -> set[str]:
    """Like `snapshot`, for a bare engine. `skip` names the kinds of record to leave out."""
    ignored = {"schedule": "version", "audit": "id", "job": "group_claims", "batch": "callback"}
    return {
        json.dumps([kind, {**record._asdict(), ignored.get(kind, ""): None}], sort_keys=True)
        for kind, records in transfer.dump(engine).pages
        for record in records
        if kind not in skip
    }


def drain(store: rota.Store, clock: ManualClock) -> list[Any]:
    """Run every job and return the sequence of claims."""
    order: list[Any] = []
    for group in ("a", "b"):
        for name in QUEUES:
            store.queue(name).resume(group)
    for seconds in [1] * 5 + [9] * 20 + [200] * 5:
        for name in store.queues():
            queue = store.queue(name)
            while jobs := queue.claim_batch("worker", 1):
                order.append((name, jobs[0].payload, jobs[0].attempts, jobs[0].last_error, clock.now()))
                jobs[0].ack()
        clock.advance(seconds)
    return order
