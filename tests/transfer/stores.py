"""Stores with everything in them, and what is in a store."""

from __future__ import annotations

import dataclasses
import json
import random
from typing import Any

from rota.engines.protocol.moving import MOVED

import rota
from rota.client import transfer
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
    """Enqueue, claim and end jobs of all kinds of queues at random, and do what people do."""
    chance = random.Random(seed)
    store.limit("api", max_running=5, rate="100/m")
    queues = [store.queue(name, backoff=3, keep_done=600, **options) for name, options in QUEUES.items()]
    events = store.transport("events", max_attempts=4)
    held: list[Any] = []
    for number in range(steps):
        queue = chance.choice(queues)
        action = chance.choice(["enqueue"] * 5 + ["claim"] * 4 + ["end"] * 3 + ["publish", "take", "wait", "person"])
        if action == "enqueue":
            queue.enqueue(
                {"number": number, "text": 'a "tëxt" \\ \n 😀'},
                group=None if queue.name == "plain" else chance.choice(["a", "b", "ü", None]),
                priority=chance.choice([0, 0, 0, 5, -5]),
                delay=chance.choice([None, None, None, 20, 500]),
                expires=chance.choice([None, None, None, None, 5, 300]),
                unique_key=chance.choice([None, None, f"key-{number % 7}"]),
                unique_for=chance.choice([None, 0, 5, 5_000]),
                headers=chance.choice([None, {"trace": str(number)}]),
                max_attempts=chance.choice([None, 1, 2, 3]),
            )
        elif action == "publish":
            events.publish(chance.choice("xyz"), {"event": number}, priority=chance.choice([0, 3]))
        elif action == "claim":
            held += queue.claim_batch("worker", chance.choice([1, 1, 3]), visibility=chance.choice([5, 60]))
        elif action == "take":
            lease = events.claim("worker")
            held += [lease] if lease else []
        elif action == "end" and held:
            _end(held.pop(chance.randrange(len(held))), chance)
        elif action == "wait":
            clock.advance(chance.choice([0.5, 3, 10]))
        elif action == "person":
            _interfere(store, queue, chance)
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
    # No claim is valid any more.
    clock.advance(61)


def _end(job: Any, chance: random.Random) -> None:
    outcome = chance.choice(["ack", "ack", "retry", "later", "fail", "release", "lapse"])
    if outcome == "ack":
        job.ack({"result": job.id})
    elif outcome == "retry":
        job.retry(ValueError(f"number {job.id}"))
    elif outcome == "later":
        job.retry("not yet", delay=chance.choice([5, 400]))
    elif outcome == "fail":
        job.fail(RuntimeError("broken"))
    elif outcome == "release":
        job.release()


def _interfere(store: rota.Store, queue: rota.Queue, chance: random.Random) -> None:
    action = chance.choice(["redrive", "sweep", "resume", "pause", "cancel"])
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
    queue.enqueue_batch([1, 2, 3], then=rota.JobSpec("after all", queue="plain"), name="open")
    queue.enqueue_batch([], then=rota.JobSpec("at once", queue="plain"), name="empty")
    failing = store.queue("failing", max_attempts=1, keep_dead=10)
    failing.enqueue_batch([4], then=rota.JobSpec("if done", queue="plain"), when="done")
    failing.claim_batch("worker", 1)[0].fail("no")


def dump(store: rota.Store) -> dict[str, list[str]]:
    """Return everything that a move has to keep, as sorted lines."""
    engine, found = store.session.engine, {}
    for kind in MOVED:
        state = transfer.State("", last=2**62, most=0, kind=kind)
        records = [record for page in transfer.pages(engine, state) for record in page]
        if kind in ("schedule", "action"):
            # They are numbered anew.
            records = [record._replace(**{"version" if kind == "schedule" else "id": 0}) for record in records]
        found[kind] = sorted(json.dumps(record, ensure_ascii=False, sort_keys=True) for record in records)
    return found


def drain(store: rota.Store, clock: ManualClock, last: int) -> list[Any]:
    """Run all jobs to their end, and return what was handed out when. Jobs with ids above ``last`` are new."""
    order: list[Any] = []
    for group in ("a", "b"):
        for name in QUEUES:
            store.queue(name).resume(group)
    for pause in [1] * 5 + [9] * 20 + [200] * 5:
        for name in store.queues():
            queue = store.queue(name)
            while jobs := queue.claim_batch("worker", 1):
                order.append((name, min(jobs[0].id, last), jobs[0].attempts, jobs[0].last_error, clock.now()))
                jobs[0].ack()
        clock.advance(pause)
    return order


def stats(store: rota.Store) -> dict[str, Any]:
    """Return the numbers that people see."""
    return {name: dataclasses.asdict(store.queue(name).stats()) for name in store.queues()}


def differences(first: dict[str, list[str]], second: dict[str, list[str]]) -> list[str]:
    """Return the lines that only one of two dumps has."""
    lines = [{f"{kind} {line}" for kind, found in dumped.items() for line in found} for dumped in (first, second)]
    return [f"- {line}" for line in sorted(lines[0] - lines[1])] + [f"+ {line}" for line in sorted(lines[1] - lines[0])]
