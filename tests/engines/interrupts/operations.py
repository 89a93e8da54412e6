"""The operations that are interrupted, each with the jobs that it needs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from rota.core.models import Claim, JobFilter, NewBatch, NewJob, Settlement
from rota.core.rules import DEFAULT_STAMP
from rota.engines.protocol import Engine, QueueEngine

STAMP = DEFAULT_STAMP._replace(max_attempts=2)
ALL = JobFilter()


@dataclass
class Store:
    """A queue with jobs in many states."""

    engine: Engine
    queue: QueueEngine
    claims: list[Claim] = field(default_factory=list)
    batch: int = 0

    def dead(self) -> list[int]:
        return [row.id for row in self.queue.jobs(JobFilter("dead"), 100, None)]


def job(payload: str, group: str | None = None, **values: Any) -> NewJob:
    return NewJob(f'"{payload}"', STAMP, group=group, **values)


# They hold nothing back, but each claim has to count.
LIMITS = {"max_running": 1000, "rate": "9000/s burst 1000", "rate_per_group": "9000/s burst 1000"}


def prepare(engine: Engine, name: str, limits: dict[str, Any] | None = None) -> Store:
    """Fill a new queue: groups with a limit of one, three claims, two dead letters, an expired job and a batch."""
    store = Store(engine, engine.queue(name, {"max_running_per_group": 1} | (limits or {})))
    queue = store.queue
    queue.enqueue_many([job("dead 1", "a"), job("dead 2")])
    queue.settle([Settlement(claim, "fail", error="broken") for claim in queue.claim("worker", 2, None, None)])
    queue.enqueue_many([job("a 1", "a"), job("a 2", "a"), job("b 1", "b"), job("b 2", "b", priority=5), job("alone 1")])
    store.claims = queue.claim("worker", 3, None, None)
    queue.enqueue_many([job("alone 2"), job("late", delay=1_000_000), job("expired", expires=0), job("keyed", key="k")])
    store.batch = queue.enqueue_batch([job("part")], new_batch(name))
    return store


def new_batch(queue: str) -> NewBatch:
    return NewBatch(queue, {}, job("then"))


def transaction(store: Store) -> None:
    """Ack, retry and enqueue in one transaction, on two queues."""
    tx = store.engine.begin()
    try:
        queue = tx.queue(store.queue)
        queue.ack_many(store.claims[:2], strict=True)
        queue.settle([Settlement(store.claims[2], "retry", delay=0)], strict=True)
        queue.enqueue_many([job("new 1", "a"), job("new 2", key="n")])
        tx.commit(lambda: None)
    except BaseException:
        tx.rollback()
        raise


def rolled_back_transaction(store: Store) -> None:
    tx = store.engine.begin()
    queue = tx.queue(store.queue)
    queue.ack_many(store.claims, strict=True)
    queue.enqueue(job("new", "a", key="k2"))
    tx.rollback()


OPERATIONS: dict[str, Callable[[Store], object]] = {
    "enqueue": lambda store: store.queue.enqueue(job("new", "a")),
    "enqueue_many": lambda store: store.queue.enqueue_many([job("new 1", "a"), job("new 2", key="n"), job("new 3")]),
    "enqueue_batch": lambda store: store.queue.enqueue_batch([job("new 1"), job("new 2")], new_batch(store.queue.name)),
    "end of a batch": lambda store: store.queue.cancel(store.queue.jobs(ALL, 100, store.batch)[0].id),
    "cancel a batch": lambda store: store.engine.batches.cancel(store.batch),
    "enqueue with a taken key": lambda store: store.queue.enqueue(job("newer", key="k", if_taken="replace")),
    "claim": lambda store: store.queue.claim("worker", 1, None, None),
    "claim several": lambda store: store.queue.claim("worker", 5, None, None),
    "claim with limits": lambda store: store.queue.claim("worker", 5, None, None),
    "ack": lambda store: store.queue.ack(store.claims[0]),
    "ack several": lambda store: store.queue.ack_many(store.claims),
    "settle": lambda store: store.queue.settle(
        [
            Settlement(store.claims[0], "retry", delay=0, error="broken"),
            Settlement(store.claims[1], "release"),
            Settlement(store.claims[2], "fail", error="broken"),
        ]
    ),
    "ack_ids": lambda store: store.queue.ack_ids([claim.id for claim in store.claims], "worker"),
    "heartbeat": lambda store: store.queue.heartbeat(store.claims, 900_000_000),
    "cancel": lambda store: store.queue.cancel(store.claims[0].id),
    "suspend": lambda store: store.queue.suspend("a", "maintenance", None),
    "sweep": lambda store: store.queue.sweep(),
    "redrive": lambda store: store.queue.redrive(store.dead(), "original"),
    "redrive to the tail": lambda store: store.queue.redrive(store.dead(), "tail"),
    "purge": lambda store: store.queue.purge(ALL),
    "configure": lambda store: store.queue.configure({"max_running_per_group": 2}),
    "configure limits": lambda store: store.queue.configure(LIMITS),
    "define a limit": lambda store: store.engine.define_limit("shared", 5, "1/s"),
    "pause": lambda store: store.queue.settle([Settlement(store.claims[0], "retry", delay=9_000_000, pause="queue")]),
    "transaction": transaction,
    "rolled back transaction": rolled_back_transaction,
}
