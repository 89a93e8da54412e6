"""What ``app.testing()`` gives to a test."""

from __future__ import annotations

import math
import os
from typing import Any

from rota.client._sync.store import Store
from rota.client.options import JobSpec
from rota.client.records import JobRecord
from rota.core import units
from rota.tasks.binding import Binding
from rota.testing.clock import ManualClock

_PAGE = 1_000


def check_empty(store: Store, user: str) -> None:
    """Close the store and raise ``ValueError`` if it has jobs or schedules, because a test deletes everything."""
    if schedules := store.schedules.list(limit=1):
        store.close()
        raise ValueError(
            f"{user} needs a store without schedules, but there is {schedules[0].name!r}: name a database that is only "
            f"for tests, or run `rota schedule delete {schedules[0].name}`{_parallel_advice()}"
        )
    for name in store.queues():
        if jobs := store.queue(name).jobs(limit=1):
            store.close()
            raise ValueError(
                f"{user} needs a store without jobs, but queue {name!r} has job {jobs[0].id}: name a database that is "
                f"only for tests, or delete its jobs with `rota purge {name}`{_parallel_advice()}"
            )


def _parallel_advice() -> str:
    """With ``pytest -n``, the jobs are probably those of another test, and come back."""
    is_parallel = "PYTEST_XDIST_WORKER" in os.environ
    return ". Tests that run at the same time, as with `pytest -n`, need a database each" * is_parallel


class Testing:
    """The app's store within ``with app.testing() as jobs:``."""

    __test__ = False

    def __init__(self, url: str, limits: set[str]) -> None:
        self.clock = ManualClock()
        """The clock of the store. ``advance`` moves it."""
        self.binding = Binding(url, clock=self.clock, migrate=True)
        store = self.binding.store
        check_empty(store, "app.testing()")
        for name in limits - {limit.name for limit in store.limits()}:
            # It is defined where the app is deployed. Here it allows everything, unless the test defines it, too.
            store.limit(name)

    @property
    def store(self) -> Store:
        """The opened store."""
        return self.binding.store

    def enqueued(self) -> list[JobSpec[Any]]:
        """Return the pending jobs as items: ``assert jobs.enqueued() == [send_receipt.item(42)]``."""
        return [_StoredItem(record) for record in self.records("pending")]

    def records(self, state: Any = None) -> list[JobRecord]:
        """Return the jobs of all queues in the order in which they were enqueued, for example the ``"dead"`` ones."""
        found: list[JobRecord] = []
        for name in self.store.queues():
            queue, after = self.store.queue(name), None
            while page := queue.jobs(state, limit=_PAGE, after=after):
                found += page
                after = page[-1].id
        return sorted(found, key=lambda record: record.id)

    def close(self) -> None:
        """Delete everything that the test has stored, and close the store."""
        self.store.session.engine.transfer.clear()
        self.binding.close()


class _StoredItem(JobSpec[Any]):
    """A stored job as an item. It equals the item that it was made from.

    What a task decides for all its jobs, such as the attempts, is not compared. It is here so that a failed assertion
    prints the same options on both sides.
    """

    __slots__ = ("_enqueued_at",)

    def __init__(self, record: JobRecord) -> None:
        at = record.enqueued_at
        super().__init__(
            record.payload,
            queue=record.queue,
            group=record.group,
            name=record.name,
            delay=None if record.run_at == at else record.run_at - at,
            priority=record.priority,
            expires=None if record.expires_at is None else record.expires_at - at,
            max_attempts=record.max_attempts or math.inf,
            backoff=record.backoff,
            keep_done=record.keep_done,
            unique_key=record.unique_key,
        )
        self._enqueued_at = at

    def __eq__(self, other: object) -> bool:
        return isinstance(other, JobSpec) and self._compared(self) == self._compared(other)

    __hash__ = None

    def _compared(self, item: JobSpec[Any]) -> tuple[Any, ...]:
        at = units.instant(self._enqueued_at, "enqueued_at")
        ready_at = at if item.run_at is None else units.instant(item.run_at, "run_at")
        if item.delay is not None:
            ready_at = at + units.duration(item.delay, "delay")
        expires = None if item.expires is None else units.duration(item.expires, "expires")
        return item.payload, item.queue, item.group, item.name, item.priority, item.unique_key, ready_at, expires
