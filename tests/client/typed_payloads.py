# pyright: strict, reportUnnecessaryTypeIgnoreComment=true
"""Type checkers know the payload type of the core API, and its options.

tests/tasks/test_example.py runs mypy and pyright on this file. Each ignored line must be an error in both.
"""

import time
from dataclasses import dataclass
from typing import Annotated, Any, Literal, TypeAlias, assert_type

import rota
from rota.types import StoredTransport, TaskDefaults


@dataclass
class Order:
    id: int


class OrderCodec:
    def encode(self, order: Order) -> str:
        return str(order.id)

    def decode(self, text: str) -> Order:
        return Order(int(text))


def consume(events: rota.Transport[Order]) -> None:
    events.publish_many([("a", Order(1)), ("b", Order(2), 5)])
    events.publish("a", "paid")  # type: ignore[arg-type]
    events.publish_many([("a", "paid")])  # type: ignore[list-item]
    if lease := events.claim():
        assert_type(lease, rota.Lease[Order])
        assert_type(lease.event, Order)
        events.ack(lease)


def use_transports(store: rota.Store) -> None:
    in_memory = rota.InMemoryTransport[Order](clock=time.time)
    assert_type(in_memory.claim_batch(n=1)[0].event, Order)
    stored = store.transport(codec=rota.TypedCodec(Order))
    assert_type(stored, StoredTransport[Order])
    if lease := stored.claim():
        assert_type(lease.event, Order)
        assert_type(lease.job, rota.Job[Order])
        lease.ack()  # type: ignore[attr-defined]
    consume(in_memory)
    consume(stored)
    consume(rota.InMemoryTransport[str]())  # type: ignore[arg-type]


def use_queues(store: rota.Store) -> None:
    orders = store.queue("orders", codec=rota.TypedCodec(Order))
    assert_type(orders, rota.Queue[Order])
    assert_type(store.queue("orders", codec=OrderCodec()), rota.Queue[Order])
    assert_type(store.outbox("orders", codec=rota.TypedCodec(Order)), rota.Queue[Order])
    orders.enqueue_many([Order(1), rota.JobSpec(Order(2), priority=1)])
    orders.enqueue({"id": 1})  # type: ignore[arg-type]
    if job := orders.claim_one():
        assert_type(job.payload, Order)
        assert_type(job.is_lost, bool)
        orders.purge(group=job.group)  # type: ignore[arg-type]
        orders.pause(job.group)  # type: ignore[arg-type]
        orders.resume(job.group)  # type: ignore[arg-type]
        rota.DeadLetterFilter(group=job.group)  # type: ignore[arg-type]
        if job.group is not None:
            orders.purge("running", group=job.group)
    orders.purge(ids=None)  # type: ignore[arg-type]
    orders.redrive(where=None)  # type: ignore[arg-type]


async def use_async(store: rota.AsyncStore) -> None:
    if job := await store.queue(codec=rota.TypedCodec(Order)).claim_one():
        assert_type(job, rota.AsyncJob[Order])
        assert_type(job.payload, Order)
    events: rota.AsyncTransport[Order] = store.transport(codec=rota.TypedCodec(Order))
    if lease := await events.claim():
        assert_type(lease.event, Order)
    await events.publish("a", 1)  # type: ignore[arg-type]
    await events.close()
    await store.listen("orders").close()


def default_to_any(store: rota.Store, queue: rota.Queue, job: rota.JobHandle, lease: rota.Lease) -> None:
    assert_type(job.payload, Any)
    assert_type(lease.event, Any)
    for untyped in (queue, store.queue(), store.queue(codec=rota.JsonCodec())):
        untyped.enqueue(1)
        untyped.enqueue("one")
    events = rota.InMemoryTransport()
    events.publish("a", 1)
    events.publish("a", "one")


def pass_options(store: rota.Store) -> None:
    with store.transaction() as tx:
        tx.enqueue("orders", 1, priority=5, delay=60)
        tx.enqueue("orders", 1, prioirty=5)  # type: ignore[call-arg]
    store.configure("orders", max_running=5, rate=None)
    store.configure("orders", max_runing=5)  # type: ignore[call-arg]
    defaults: TaskDefaults = {"max_attempts": 5, "processes": True}
    app = rota.App(task_defaults=defaults)
    rota.App(task_defaults={"max_atempts": 5})  # type: ignore[arg-type]
    app.microbatch(size=10, timeout=5)
    app.microbatch(size=10, timeuot=5)  # type: ignore[call-arg]
    app.microbatch(size=10, processes=True)  # type: ignore[call-arg]


@dataclass
class Refund:
    id: int


Event: TypeAlias = Order | Refund  # noqa: UP040


def use_unions(store: rota.Store) -> None:
    store.transport(codec=rota.TypedCodec(Order | Refund)).publish("a", Refund(1))
    store.transport(codec=rota.TypedCodec(Event)).publish("a", Refund(1))
    store.queue("a", codec=rota.TypedCodec(Order | None)).enqueue(None)
    store.queue("a", codec=rota.TypedCodec(Annotated[Event, "tagged"])).enqueue(Refund(1))
    store.queue("a", codec=rota.TypedCodec(Literal["a", "b"])).enqueue("b")
    codec: rota.TypedCodec[Event] = rota.TypedCodec(Event)
    store.queue("a", codec=codec).enqueue("paid")  # type: ignore[arg-type]
    assert_type(store.queue("a", codec=rota.TypedCodec(list[Order])), rota.Queue[list[Order]])
