"""Claims jobs of one queue, on a thread of its own: as many as there is room for, and no sooner than there is."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from rota._legacy.waiting import POLL, elapsed_since, pause_until
from rota.core.clock import monotonic
from rota.errors import EngineBusy, EngineUnavailable, RotaError, SchemaMismatch, StoreClosed
from rota.worker import plan
from rota.worker.background import BackgroundThread
from rota.worker.logs import INFO, WARNING, log
from rota.worker.queues import Delivery, WorkedQueue

if TYPE_CHECKING:
    from rota.worker.recording import Recorder

_NEVER = float("inf")
# Without free slots, the claimer looks this often whether waiting jobs should be released.
_LOOK = 0.25


class Claimer:
    """The thread of one queue. ``watch`` is called with the time at which the first claim has to be renewed."""

    def __init__(
        self,
        queue: WorkedQueue,
        recorder: Recorder,
        watch: Callable[[float], None],
        on_broken: Callable[[BaseException], None],
    ) -> None:
        self._queue = queue
        self._recorder = recorder
        self._watch = watch
        self._on_broken = on_broken
        self._is_stopped = False
        self._is_held_back = False
        """Whether jobs were released that had not started, and a handler may block the event loop."""
        self._failures = 0
        self.failing_since: float | None = None
        self._called_at = _NEVER
        """When the call began that is on its way."""
        self._pace = plan.Pace()
        self._arrived_at = self._busy_since = monotonic()
        self._finished_before = 0
        self._thread = BackgroundThread(self._run, f"rota-claim-{queue.name}")
        self.start = self._thread.start
        self.join = self._thread.join

    def stop(self) -> None:
        """Claim no more. If a claim is under way, its jobs are released."""
        self._is_stopped = True
        self._queue.waiter.wake()
        self._queue.has_room.set()

    def waiting_time(self) -> float:
        """Return for how many seconds the store has not answered a claim, or a negative number."""
        return monotonic() - self._called_at

    def _run(self) -> None:
        notifier, waiter = self._queue.core.notifier, self._queue.waiter
        # Registered before the first claim, so that no wake-up is missed.
        notifier.add(waiter)
        try:
            while not self._is_stopped:
                self._claim()
        except BaseException as error:
            self._on_broken(error)
        finally:
            notifier.remove(waiter)

    def _claim(self) -> None:
        """Claim once, then wait until the next claim makes sense."""
        queue = self._queue
        n = self._room()
        if not n:
            self._wait_for_room()
            return
        queue.waiter.clear()
        self._called_at = started_at = monotonic()
        try:
            deliveries = queue.claim(n)
        except (StoreClosed, SchemaMismatch, ValueError, TypeError):
            # Another try would not help.
            raise
        except Exception as error:
            if isinstance(error, EngineUnavailable) and error.lasting:
                raise
            self._called_at = _NEVER
            self._wait_after(error)
            return
        self._called_at = _NEVER
        if self._failures:
            self._failures, self.failing_since = 0, None
            log(INFO, "store_back", queue=queue.name)
        if deliveries:
            self._pass_on(deliveries)
            self._watch(started_at + plan.renew_after(queue.visibility))
        if len(deliveries) < n:
            self._wait_for_jobs(started_at)

    def _pass_on(self, deliveries: list[Delivery]) -> None:
        """Give jobs to their handlers. Jobs without a handler have their settlement already."""
        settled = [delivery for delivery in deliveries if delivery.settlement is not plan.ACK]
        if settled:
            deliveries = [delivery for delivery in deliveries if delivery.settlement is plan.ACK]
            for delivery in settled:
                self._recorder.put(delivery)
        if self._is_stopped:
            self._recorder.release(deliveries)
        elif deliveries:
            now = monotonic()
            if not self._queue.live:
                # The time without work does not count for the pace.
                self._busy_since += now - max(self._queue.idle_since, self._busy_since)
            self._arrived_at = now
            self._queue.give(deliveries)

    # -- How much to claim ---------------------------------------------------------------------------------------------

    def _room(self) -> int:
        """Return how many jobs to claim now."""
        queue = self._queue
        if self._is_held_back:
            self._is_held_back = any(runner.is_blocked() for runner in queue.runners.values())
            if self._is_held_back:
                return 0
        now = monotonic() if queue.live else queue.idle_since
        finished = queue.finished
        pace = plan.measure(self._pace, finished - self._finished_before, now - self._busy_since)
        if pace is not None:
            self._pace, self._finished_before, self._busy_since = pace, finished, now
        ahead = self._ahead()
        queue.refill_at = plan.refill_at(queue.concurrency, ahead)
        return 0 if self._recorder.is_behind() else plan.room(len(queue.live), queue.concurrency, ahead)

    def _ahead(self) -> int:
        """Return how many jobs to claim ahead of free slots: none if handlers of different kinds share the slots."""
        return self._pace.ahead if len(self._queue.places) == 1 else 0

    # -- Waiting -------------------------------------------------------------------------------------------------------

    def _wait_for_room(self) -> None:
        queue = self._queue
        queue.has_room.clear()
        queue.is_hungry = True
        # Jobs that ended before this was set did not wake this thread.
        if not self._room() and not self._is_stopped:
            queue.has_room.wait(_LOOK)
        queue.is_hungry = False
        self._release_surplus()

    def _release_surplus(self) -> None:
        """Release jobs that have waited for too long, because other workers may be idle."""
        since_arrival = monotonic() - self._arrived_at
        for runner in self._queue.runners.values():
            surplus = plan.surplus(len(runner.waiting), self._ahead(), since_arrival)
            if surplus:
                self._recorder.release(runner.take_back(surplus))
                self._is_held_back = True

    def _wait_for_jobs(self, claimed_at: float) -> None:
        """Wait for a wake-up or until a job is due, but no longer than ``POLL`` (X7)."""
        queue = self._queue
        pause = POLL
        if queue.core.controllable_clock is None:
            try:
                pause = pause_until(queue.next_due(elapsed_since(claimed_at)))
            except RotaError:
                # The next claim handles the failure.
                pass
        if any(runner.waiting for runner in queue.runners.values()):
            pause = min(pause, _LOOK)
        if not self._is_stopped:
            queue.waiter.wait(pause)
        self._release_surplus()

    def _wait_after(self, error: Exception) -> None:
        """Wait after a claim that failed, longer after each failure."""
        queue, random = self._queue, self._queue.core.rng.random()
        if isinstance(error, EngineBusy):
            queue.waiter.wait(plan.outage_pause(1, random))
            return
        self._failures += 1
        if self.failing_since is None:
            self.failing_since = time.time()
            log(WARNING, "store_failing", queue=queue.name, error=error)
        if not self._is_stopped:
            queue.waiter.clear()
            queue.waiter.wait(plan.outage_pause(self._failures, random))
