"""Makes idle workers share a burst of tasks.

Redis and RabbitMQ deal messages to the waiting workers one by one. A claim takes many, so the first worker to wake
would fill its whole prefetch, and run the burst in several rounds while the others stay idle.

So when work appears, a worker only fills its free slots, and its prefetch then ramps up by one task per slot at each
step. All workers see the work at about the same time, so they ramp up together without any coordination. Fast tasks
need their prefetch sooner than that, so each task that reuses a slot adds one more.
"""

from __future__ import annotations

from weakref import WeakSet

from celery.worker import state

from rota.contrib.celery.gate import Gate
from rota.contrib.celery.leases import Delivery
from rota.utils.clock import monotonic

STEP_SECONDS = 0.5


class PrefetchRamp:
    """Limits how many tasks a worker holds. Celery's prefetch count applies on top of this."""

    def __init__(self, gate: Gate, *, is_green: bool) -> None:
        self._gate = gate
        self._is_green = is_green
        self.restart()

    def restart(self) -> None:
        self._began_at = monotonic()
        self._full_after_starts = self._gate.starts + self._gate.size
        # Starting empty forgets the tasks that wait for a rate limit, which must not hold up new work.
        self._in_timer: WeakSet[Delivery] = WeakSet()

    def record_delayed(self, delivery: Delivery) -> None:
        """Count a task with an ETA as taking a slot from its delivery on.

        Celery passes such a task through its timer even though it is due, and only then counts it as reserved. In a
        gevent or eventlet pool, that timer does not run while messages keep arriving, so the slots would look free
        and one worker would take a whole burst of delayed tasks.
        """
        if self._is_green:
            self._in_timer.add(delivery)

    def has_reached(self, prefetch_count: float) -> bool:
        """Return whether fast tasks have earned the whole prefetch. This is much cheaper to check than `room`."""
        return self._gate.prefetches and self._gate.starts - self._full_after_starts >= prefetch_count

    @property
    def room(self) -> int:
        """How many more tasks the worker may take."""
        gate = self._gate
        if not gate.prefetches:
            return gate.free_slots
        if self._in_timer:
            self._in_timer -= {delivery for delivery in self._in_timer if _has_left_timer(delivery)}
        free_slots = gate.free_slots - len(self._in_timer)
        return free_slots + self._steps * gate.size + max(gate.starts - self._full_after_starts, 0)

    @property
    def next_step_at(self) -> float:
        return self._began_at + (self._steps + 1) * STEP_SECONDS

    @property
    def _steps(self) -> int:
        return int((monotonic() - self._began_at) / STEP_SECONDS)


def _has_left_timer(delivery: Delivery) -> bool:
    is_reserved = delivery.request is not None and delivery.request in state.reserved_requests
    return is_reserved or delivery.has_started or delivery.outcome is not None
