"""Makes idle workers share a burst of tasks.

Redis and RabbitMQ deal messages to the waiting workers one by one. A claim takes many, so the first worker to wake
would fill its whole prefetch, and run the burst in several rounds while the others stay idle.

So when work appears, a worker only fills its free slots, and its prefetch then ramps up by one task per slot at each
step. All workers see the work at about the same time, so they ramp up together without any coordination. Fast tasks
need their prefetch sooner than that, so each task that reuses a slot adds one more.
"""

from __future__ import annotations

from rota.contrib.celery.gate import Gate
from rota.utils.clock import monotonic

STEP_SECONDS = 0.5


class PrefetchRamp:
    """Limits how many tasks a worker holds. Celery's prefetch count applies on top of this."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self.restart()

    def restart(self) -> None:
        self._began_at = monotonic()
        self._full_after_starts = self._gate.starts + self._gate.size
        self._gate.in_timer.clear()  # What is still there waits for a rate limit, and must not hold up new work.

    def has_reached(self, prefetch_count: float) -> bool:
        """Return whether fast tasks have earned the whole prefetch. This is much cheaper to check than `room`."""
        return self._gate.prefetches and self._gate.starts - self._full_after_starts >= prefetch_count

    @property
    def room(self) -> int:
        """How many more tasks the worker may take."""
        gate = self._gate
        if not gate.prefetches:
            return gate.free_slots
        free_slots = gate.free_slots - len(gate.in_timer)
        return free_slots + self._steps * gate.size + max(gate.starts - self._full_after_starts, 0)

    @property
    def next_step_at(self) -> float:
        return self._began_at + (self._steps + 1) * STEP_SECONDS

    @property
    def _steps(self) -> int:
        return int((monotonic() - self._began_at) / STEP_SECONDS)
