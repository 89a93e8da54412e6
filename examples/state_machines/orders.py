"""Order state machines fed by one event transport, with their side effects on a job queue.

Run `python orders.py [URL]`. Each consumer does a little work per `step()`, and a manual clock ticks once per round, so
the simulation takes no real time and prints the same on every engine.
"""

import random
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field

import rota
from rota.testing import ManualClock

URGENT = 10
VISIBILITY = 5  # Seconds until the work of a crashed consumer is redelivered.
PARK_FOR = 6

# (state, event) -> (next state, side effect)
TRANSITIONS = {
    ("new", "place"): ("placed", "charge"),
    ("placed", "pay"): ("paid", "pack"),
    ("paid", "ship"): ("shipped", "email"),
}


@dataclass
class Order:
    state: str = "new"
    suspended: bool = False
    history: list[tuple[str, str]] = field(default_factory=list)
    """The events applied so far, each with its consumer."""


class Shop:
    """The orders, and the transport and queue that drive them. A real shop keeps its orders in a database."""

    def __init__(self, store: rota.Store) -> None:
        self.store = store
        self.events = store.transport("order-events")
        self.effects = store.queue("order-effects", visibility=VISIBILITY, max_attempts=3, backoff=2)
        self.orders: dict[str, Order] = {}
        self._started_at = store.now()

    def submit(self, order_id: str, priority: int = 0) -> None:
        """Publish an order's whole life at once. The transport delivers it in order."""
        self.orders[order_id] = Order()
        for event in ("place", "pay", "ship"):
            self.events.publish(order_id, event, priority)

    def is_idle(self) -> bool:
        queues = [self.store.queue("order-events").stats(), self.effects.stats()]
        return not any(queue.pending or queue.processing for queue in queues)

    def log(self, actor: str, message: str) -> None:
        print(f"{self.store.now() - self._started_at:3.0f}s  {actor:<10} {message}")


@dataclass
class Consumer:
    """Applies events to orders. It holds each lease for one step, as if the transition took that long."""

    shop: Shop
    name: str
    min_priority: int | None = None
    lease: rota.Lease | None = None

    def step(self) -> None:
        if self.lease is not None:
            self._apply(self.lease)
        self.lease = self.shop.events.claim(self.name, VISIBILITY, self.min_priority)

    def _apply(self, lease: rota.Lease) -> None:
        shop, order = self.shop, self.shop.orders[lease.group_id]
        if order.suspended:
            # Parking holds back this order's events without occupying a consumer.
            shop.events.nack(lease, delay=PARK_FOR)
            shop.log(self.name, f"{lease.group_id} is suspended: parked for {PARK_FOR}s")
            return

        state, effect = TRANSITIONS[order.state, lease.event]
        # The effect is enqueued exactly once, because it commits with the ack. A stale lease raises LeaseLost.
        with shop.store.transaction() as tx:
            shop.effects.enqueue(lease.group_id, name=effect, tx=tx)
            shop.events.ack(lease, tx=tx)
        order.state = state
        order.history.append((lease.event, self.name))
        shop.log(
            self.name, f"{lease.group_id} {state}" + (f" on delivery {lease.attempts}" if lease.attempts > 1 else "")
        )


@dataclass
class EffectWorker:
    """Runs side effects. A long one takes several steps, with a heartbeat after each."""

    shop: Shop
    name: str
    job: rota.Job | None = None
    work: Iterator[None] = field(init=False)

    def step(self) -> None:
        if self.job is None:
            self.job = self.shop.effects.claim_one(self.name)
            if self.job is None:
                return
            self.work = perform(self.job)

        job = self.job
        try:
            next(self.work)
        except StopIteration:
            job.ack()
            self.shop.log(self.name, f"{job.payload} {job.name} done")
        except Exception as error:
            job.retry(str(error))  # Backs off with jitter, and dead-letters the job after its last attempt.
            self.shop.log(self.name, f"{job.payload} {job.name} failed on attempt {job.attempts}: {error}")
        else:
            if job.heartbeat():
                return
        self.job = None


def perform(job: rota.Job) -> Iterator[None]:
    """Stand in for the outside world, yielding once per second of work."""
    match job.name, job.payload:
        case "charge", "order-1" if job.attempts == 1:
            raise ConnectionError("the payment gateway timed out")
        case "email", "order-2":
            raise ConnectionError("the mailbox is unavailable")
        case "pack", "order-1":
            yield from [None] * (2 * VISIBILITY)  # Without heartbeats, the lease would expire halfway.


def simulate(store: rota.Store, clock: ManualClock) -> Shop:
    """Run four orders to completion, through a suspension and a crash."""
    shop = Shop(store)
    for order_id in ("order-1", "order-2", "order-3"):
        shop.submit(order_id)
    shop.orders["order-3"].suspended = True

    doomed = Consumer(shop, "consumer-b")
    express = Consumer(shop, "express", min_priority=URGENT)
    actors = [
        express,
        Consumer(shop, "consumer-a"),
        doomed,
        EffectWorker(shop, "worker-a"),
        EffectWorker(shop, "worker-b"),
    ]

    second = 0
    while not shop.is_idle():
        if second == 1:
            actors.remove(doomed)
            shop.log(doomed.name, f"crashed while holding {doomed.lease.group_id}")
        elif second == 2:
            shop.submit("order-4", priority=URGENT)
        elif second == 12:
            shop.orders["order-3"].suspended = False
            shop.log("operator", "order-3 resumed")
        for actor in actors:
            actor.step()
        clock.advance(1)
        second += 1
    return shop


def main(url: str = "memory://") -> None:
    clock = ManualClock()
    with rota.open(url, clock=clock, rng=random.Random(0)) as store:
        shop = simulate(store, clock)
        for dead in shop.effects.dead_letters():
            print(f"Dead letter: {dead.payload} {dead.name}, {dead.reason}: {dead.last_error}")


if __name__ == "__main__":
    main(*sys.argv[1:])
