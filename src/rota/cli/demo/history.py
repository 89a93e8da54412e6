"""Gives the sample shop a past: a week of synthetic metrics, then an hour of real jobs on a manual clock."""

from __future__ import annotations

import math
import random
import time
import traceback
from collections.abc import Callable
from types import ModuleType

import rota
from rota.cli import output
from rota.model import metrics
from rota.model.rows import NewMetric, WorkerReport
from rota.testing import ManualClock
from rota.utils.units import MICROSECONDS

_HOURS = 7 * 24
_MINUTES = 60
_MAIL_OUTAGE_MINUTES = range(36, 44)
_CARD_EXPIRY_MINUTE = 45
_RETURNING_CUSTOMERS = (4, 17, 31, 31, 9, 22)
_LAST_SLOW_CUSTOMER = 10
_WORKER_ID = "worker-0"
# Each queue's task, its jobs per minute, and its median duration in seconds.
_WORKLOAD = {"orders": ("charge", 55, 0.2), "mail": ("send_receipt", 55, 0.1), "images": ("resize", 30, 2.5)}


def create_history(url: str, shop: ModuleType) -> None:
    """Fill a store with the history of `shop`, an imported copy of `shop.py`."""
    clock = ManualClock(time.time() - _HOURS * 3_600 - _MINUTES * 60)
    with rota.open(url, clock=clock) as store, output.progress_bar() as progress:
        shop.app.bind(store)
        store.configure("orders", ordered=True, on_dead="pause")
        simulation = _Simulation(store, shop)
        for _ in progress.track(range(_HOURS), description="Metrics"):
            simulation.invent_hour()
            clock.advance(3_600)
        for minute in progress.track(range(_MINUTES), description="Jobs"):
            simulation.run_minute(minute)
            clock.advance(60)
        photos = [shop.resize.using(priority=1).item(image) for image in range(24)]
        shop.app.start_batch(photos, then=shop.publish_catalog.item(), name="spring-catalog")
        shop.app.enqueue_many([shop.notify_warehouse.item(order) for order in range(1, 13)])
        for order, customer in enumerate(_RETURNING_CUSTOMERS, start=7_001):
            result = shop.return_order.enqueue(order, customer)
            if customer > _LAST_SLOW_CUSTOMER:
                result.send(shop.parcel_returned, True)


class _Simulation:
    def __init__(self, store: rota.Store, shop: ModuleType) -> None:
        self._store = store
        self._shop = shop
        self._random = random.Random(16)

    def invent_hour(self) -> None:
        """Report an hour of traffic that follows a daily cycle."""
        load = 1 + 0.5 * math.sin(self._store.now() / 86_400 * math.tau)
        counts = {
            queue: (round(60 * rate * load * self._random.uniform(0.9, 1.1)), self._random.randint(0, 8))
            for queue, (_, rate, _) in _WORKLOAD.items()
        }
        self._report(counts)

    def run_minute(self, minute: int) -> None:
        """Enqueue and run a minute's jobs, without their sleeps."""
        shop, randint = self._shop, self._random.randint
        vars(shop)["mail_server_is_up"] = minute not in _MAIL_OUTAGE_MINUTES
        specs = [shop.resize.item(randint(1, 999)) for _ in range(randint(20, 40))]
        for _ in range(randint(45, 65)):
            order, customer = randint(10_000, 99_999), randint(1, 40 if minute > _CARD_EXPIRY_MINUTE else 30)
            specs.append(shop.charge.using(group=f"customer-{customer}").item(order, customer))
            specs.append(shop.send_receipt.item(order))
        shop.app.enqueue_many(specs)
        self._report(
            {
                "orders": self._run_jobs("orders", shop.check_card, limit=100),
                "mail": self._run_jobs("mail", shop.deliver, limit=100),
                "images": self._run_jobs("images", lambda image: None, limit=randint(22, 36)),
            }
        )

    def _run_jobs(self, queue: str, function: Callable[..., object], limit: int) -> tuple[int, int]:
        """Return how many jobs succeeded and how many failed."""
        done = failed = 0
        while jobs := self._store.queue(queue).claim_batch(_WORKER_ID, limit - done - failed):
            with self._store.transaction() as tx:
                for job in jobs:
                    try:
                        function(**job.payload)
                    except Exception as error:
                        frames = error.__traceback__ and error.__traceback__.tb_next  # Hide this function.
                        failed += job.fail("".join(traceback.format_exception(type(error), error, frames)), tx=tx)
                    else:
                        done += job.ack(tx=tx)
        return done, failed

    def _report(self, counts: dict[str, tuple[int, int]]) -> None:
        """Store metrics through the engine, as a worker would."""
        rows = [self._metric(queue, done, failed) for queue, (done, failed) in counts.items()]
        self._store.session.engine.monitoring.report(WorkerReport(_WORKER_ID, None, list(counts), rows))

    def _metric(self, queue: str, done: int, failed: int) -> NewMetric:
        task, _, seconds = _WORKLOAD[queue]
        attempts, median = done + failed, round(seconds * MICROSECONDS)
        fast, slow = attempts // 4, attempts // 8
        histogram = {
            metrics.bucket_of(median // 2): fast,
            metrics.bucket_of(median): attempts - fast - slow,
            metrics.bucket_of(median * 2): slow,
        }
        return NewMetric(queue, getattr(self._shop, task).name, done, failed, 0, attempts * median, histogram)
