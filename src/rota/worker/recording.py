"""Records the outcomes of jobs, on a thread of its own.

The store deletes jobs that were done without a result together, so these acks go to it in one call for each queue, and
all other outcomes in a second one. While one batch is on its way, the next one gathers. The worker renews the claims of
these jobs until their outcome is recorded, and claims no more jobs while outcomes pile up.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable, Sequence

from rota.core.clock import monotonic
from rota.errors import EngineBusy, OutcomeUnknown, StoreClosed
from rota.worker import plan
from rota.worker.background import BackgroundThread
from rota.worker.logs import ERROR, INFO, WARNING, log
from rota.worker.queues import Delivery, WorkedQueue

_NEVER = float("inf")
_LARGEST_BATCH = 5_000
# A batch that has failed more often is cut into so many parts, because one of its jobs may be the cause.
_WHOLE_TRIES, _PARTS = 2, 8
# If the outcome of a single job has failed so often, its claim is no longer renewed and lapses.
_MOST_TRIES = 5


class Batch:
    """Outcomes of one queue that are recorded in one call."""

    __slots__ = ("deliveries", "due_at", "is_locked", "is_unknown", "queue", "since", "tries")

    def __init__(self, queue: WorkedQueue, deliveries: list[Delivery], since: float) -> None:
        self.queue = queue
        self.deliveries = deliveries
        self.since = since
        """When the first of them arrived, or earlier."""
        self.tries = 0
        self.due_at = 0.0
        self.is_locked = False
        """Whether open transactions have locked these jobs."""
        self.is_unknown = False
        """Whether an earlier try has ended in ``OutcomeUnknown``. If the claims are gone, that try has succeeded."""

    def part(self, deliveries: list[Delivery], *, is_locked: bool = False) -> Batch:
        """Return a batch with some of these outcomes and the same history."""
        part = Batch(self.queue, deliveries, self.since)
        part.tries, part.due_at, part.is_unknown, part.is_locked = self.tries, self.due_at, self.is_unknown, is_locked
        return part

    def holds_up(self) -> bool:
        """Return whether the worker should claim no jobs until these outcomes are recorded."""
        return not self.is_locked and self.tries <= _MOST_TRIES


class Recorder:
    """The thread, and the outcomes that wait for it."""

    def __init__(self, queues: Sequence[WorkedQueue]) -> None:
        self._queues = queues
        self._postponed: list[Batch] = []
        self._wake = threading.Event()
        self._is_asleep = self._is_closing = self._is_abandoned = False
        # No outcome that waits or is on its way is older, except those that do not hold up the worker.
        self._oldest = _NEVER
        self.failing_since: float | None = None
        """Since when the store has failed, in POSIX seconds."""
        self._thread = BackgroundThread(self._run, "rota-record")
        self.start = self._thread.start

    def put(self, delivery: Delivery) -> None:
        """Record the outcome of this job soon. Any thread may call this."""
        queue = delivery.queue
        # In this order, the job is always in one of the sets, and no longer live once its outcome may be recorded.
        queue.unrecorded.add(delivery)
        queue.live.discard(delivery)
        if not queue.live:
            queue.idle_since = monotonic()
        queue.ended.append(delivery)
        if self._is_asleep:
            self._is_asleep = False
            self._wake.set()

    def release(self, deliveries: Iterable[Delivery]) -> None:
        """Give these jobs back. Their handlers have not started, or their outcome does not count any more."""
        for delivery in deliveries:
            delivery.settlement = plan.RELEASE
            self.put(delivery)

    def is_behind(self) -> bool:
        """Return whether the worker must not claim jobs, because the store does not keep up with their outcomes."""
        return plan.is_behind(self.count(), self.waiting_time())

    def waiting_time(self) -> float:
        """Return for how many seconds the store has not accepted an outcome, or a negative number."""
        return monotonic() - self._oldest

    def count(self) -> int:
        """Return how many outcomes are not recorded."""
        return sum(len(queue.unrecorded) for queue in self._queues)

    def close(self) -> None:
        """Let the thread end when all outcomes are recorded or their claims have lapsed."""
        self._is_closing = True
        self._wake.set()

    def abandon(self) -> None:
        """Let the thread end after the call that is on its way."""
        self._is_closing = self._is_abandoned = True
        self._wake.set()

    def join(self, seconds: float) -> bool:
        """Wait for the end of the thread, and return whether it has ended."""
        self._thread.join(seconds)
        return not self._thread.is_alive()

    # -- The thread ----------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        while not self._is_abandoned:
            self._is_asleep = True
            if not self._has_arrivals():
                if self._is_closing and not self.count():
                    return
                self._wake.wait(self._pause())
            self._is_asleep = False
            self._wake.clear()
            self._oldest = min(self._oldest, monotonic())
            self._record_all()
        while self._has_arrivals():
            self._postponed += self._gather()
        for batch in self._postponed:
            self._give_up(batch.queue, batch.deliveries)

    def _has_arrivals(self) -> bool:
        return any(queue.ended for queue in self._queues)

    def _pause(self) -> float | None:
        if not self._postponed:
            return None
        return max(0.0, min(batch.due_at for batch in self._postponed) - monotonic())

    def _record_all(self) -> None:
        """Record what has arrived and what is due again."""
        now = monotonic()
        due = [batch for batch in self._postponed if batch.due_at <= now]
        self._postponed = [batch for batch in self._postponed if batch.due_at > now]
        failures = 0
        for batch in [*self._gather(), *due]:
            if failures:
                # The store may be the cause, so the other batches wait, too.
                batch.due_at = now + plan.recording_pause(1)
                self._postponed.append(batch)
            elif batch.is_locked:
                self._separate_locked(batch)
            else:
                failures += not self._record(batch)
        self._oldest = min((batch.since for batch in self._postponed if batch.holds_up()), default=_NEVER)
        if self._has_arrivals():
            self._oldest = min(self._oldest, now)
        if not self._postponed and self.failing_since is not None:
            # Nothing is left that could show that the store works again. The next claim will.
            self.failing_since = None
        for queue in self._queues:
            queue.feed()

    def _gather(self) -> list[Batch]:
        """Return what has arrived: for each queue a batch of acks, and one of the other outcomes."""
        batches = []
        for queue in self._queues:
            take = queue.ended.popleft
            arrived = [take() for _ in range(min(len(queue.ended), _LARGEST_BATCH))]
            queue.count_ended(arrived)
            acks = [one for one in arrived if one.settlement is plan.ACK]
            if acks:
                batches.append(Batch(queue, acks, self._oldest))
            if len(acks) == len(arrived):
                continue
            others = [one for one in arrived if one.settlement is not None and one.settlement is not plan.ACK]
            if others:
                batches.append(Batch(queue, others, self._oldest))
            queue.unrecorded.difference_update([one for one in arrived if one.settlement is None])
        return batches

    def _record(self, batch: Batch) -> bool:
        """Record the outcomes of a batch, and return whether the store answered."""
        try:
            valid = batch.queue.settle(batch.deliveries)
        except StoreClosed:
            self._give_up(batch.queue, batch.deliveries)
            return True
        except EngineBusy as error:
            if error.pinned:
                self._separate_locked(batch)
                return True
            self._postpone(batch, error)
            return False
        except Exception as error:
            self._postpone(batch, error)
            return False
        if self.failing_since is not None:
            self.failing_since = None
            log(INFO, "store_back")
        batch.queue.count(batch.deliveries, valid, is_unknown=batch.is_unknown)
        return True

    # -- Failures ------------------------------------------------------------------------------------------------------

    def _separate_locked(self, batch: Batch) -> None:
        """Set jobs aside that open transactions have locked, and record the others, which must not wait for them.

        A renewal does not wait for locks, and it does not change the deadline of a locked job.
        """
        deadlines = [delivery.job.claim_expires_at for delivery in batch.deliveries]
        try:
            kept = batch.queue.renew(batch.deliveries)
        except Exception as error:
            self._postpone(batch, error)
            return
        locked, others = list[Delivery](), list[Delivery]()
        for delivery, deadline, is_kept in zip(batch.deliveries, deadlines, kept, strict=True):
            (locked if is_kept and delivery.job.claim_expires_at == deadline else others).append(delivery)
        if locked and others:
            self._record(batch.part(others))
        if locked or not batch.is_locked:
            self._try_again(batch.part(locked or others, is_locked=bool(locked)))
        elif others:
            self._record(batch.part(others))

    def _postpone(self, batch: Batch, error: Exception) -> None:
        batch.is_unknown = batch.is_unknown or isinstance(error, OutcomeUnknown)
        if self.failing_since is None:
            self.failing_since = time.time()
            log(WARNING, "store_failing", queue=batch.queue.name, error=error)
        self._try_again(batch)

    def _try_again(self, batch: Batch) -> None:
        """Record a batch after a pause. Give up outcomes whose claims lapse before that."""
        batch.tries += 1
        batch.due_at = monotonic() + plan.recording_pause(batch.tries)
        lapsed, kept = list[Delivery](), list[Delivery]()
        for delivery in batch.deliveries:
            is_lease_expired = delivery.claimed_at + batch.queue.visibility <= batch.due_at
            (lapsed if is_lease_expired else kept).append(delivery)
        self._give_up(batch.queue, lapsed)
        if len(kept) == 1 and not batch.holds_up() and not batch.is_locked:
            kept[0].is_renewed = False
        size = len(kept) if batch.is_locked or batch.tries <= _WHOLE_TRIES else -(-len(kept) // _PARTS)
        for first in range(0, len(kept), size or 1):
            self._postponed.append(batch.part(kept[first : first + size], is_locked=batch.is_locked))

    def _give_up(self, queue: WorkedQueue, deliveries: list[Delivery]) -> None:
        """Forget outcomes that cannot be recorded. The jobs are handed out again when their claims have lapsed."""
        if deliveries:
            queue.unrecorded.difference_update(deliveries)
            with queue.lock:
                queue.counters.lost += len(deliveries)
            ids = [delivery.claim.id for delivery in deliveries]
            log(ERROR, "outcomes_not_recorded", queue=queue.name, count=len(ids), job_ids=ids)
