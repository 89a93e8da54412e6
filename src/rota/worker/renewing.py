"""Renews the claims of all jobs of the worker, on a thread of its own, so that no handler can prevent it.

A renewal also stores the progress that a job has reported. For that, it comes earlier than the claim needs it.

A claim is renewed until the outcome of the job is recorded. If the time of a handler is over and it cannot be ended,
that is its outcome, although it runs on.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence

from rota.core.clock import monotonic
from rota.errors import StoreClosed
from rota.worker import plan
from rota.worker.background import BackgroundThread
from rota.worker.logs import WARNING, job_fields, log
from rota.worker.queues import Delivery, WorkedQueue

_NEVER = float("inf")
# An event loop that is only busy ends a handler within so many seconds after its timeout.
_LATE = 1.0


class Renewer:
    """The thread. It also ends handlers when their time is over, unless the event loop has done so."""

    def __init__(self, queues: Sequence[WorkedQueue]) -> None:
        self._queues = queues
        self._next = _NEVER
        self._failures = dict[WorkedQueue, int]()
        """How many renewals have failed since the last one that did not."""
        self._changed = threading.Condition()
        self._is_closed = False
        self._thread = BackgroundThread(self._run, "rota-renew")
        self.start = self._thread.start

    def watch(self, at: float) -> None:
        """Look at the jobs at this time or earlier. Any thread may call this."""
        if at < self._next:
            with self._changed:
                if at < self._next:
                    self._next = at
                    self._changed.notify()

    def close(self) -> None:
        """End the thread."""
        with self._changed:
            self._is_closed = True
            self._changed.notify()
        self._thread.join(5)

    def _run(self) -> None:
        while True:
            with self._changed:
                while not self._is_closed and (pause := self._next - monotonic()) > 0:
                    self._changed.wait(min(pause, threading.TIMEOUT_MAX))
                if self._is_closed:
                    return
                # A call of ``watch`` from here on sets it again.
                self._next = _NEVER
            for queue in self._queues:
                self.watch(self._look(queue))

    def _look(self, queue: WorkedQueue) -> float:
        """Renew the claims that are due, end handlers whose time is over, and return when to look again."""
        now = monotonic()
        next_look = min((self._check_timeout(delivery, now) for delivery in list(queue.live)), default=_NEVER)
        pause = plan.renew_after(queue.visibility)
        progress_at = queue.progress_stored_at + plan.PROGRESS_PAUSE
        due = []
        for delivery in queue.live | queue.unrecorded:
            if not delivery.is_renewed or delivery.ended_by in ("lost", "overdue", "left"):
                continue
            has_news = queue.has_progress and delivery.job.unsaved_progress is not None
            # Claims that are due within a moment are renewed in the same call.
            if delivery.claimed_at + 0.9 * pause <= now or (has_news and progress_at <= now):
                due.append(delivery)
            else:
                next_look = min(next_look, progress_at if has_news else delivery.claimed_at + pause)
        return min(next_look, self._renew(queue, due)) if due else next_look

    def _check_timeout(self, delivery: Delivery, now: float) -> float:
        """End a handler whose time is over, and return when to look again."""
        timeout = delivery.handler.timeout
        if timeout is None or not delivery.started_at or not delivery.is_renewed:
            return _NEVER
        end = delivery.started_at + timeout
        if delivery.handler.runs == "loop":
            # The event loop ends it, unless it is blocked.
            end += _LATE
        if end > now:
            return end
        if delivery.ended_by in (None, "timeout"):
            delivery.queue.end(delivery, "timeout")
        return _NEVER

    def _renew(self, queue: WorkedQueue, deliveries: list[Delivery]) -> float:
        """Renew claims, tell handlers that have lost theirs, and return when to look again."""
        try:
            kept = queue.renew(deliveries)
        except StoreClosed:
            return _NEVER
        except Exception as error:
            # The claims are valid for a while yet.
            tries = self._failures[queue] = self._failures.get(queue, 0) + 1
            if plan.is_logged(tries):
                log(WARNING, "renewal_failed", queue=queue.name, count=len(deliveries), tries=tries, error=error)
            return monotonic() + plan.renew_again_after(queue.visibility)
        self._failures.pop(queue, None)
        for delivery, is_kept in zip(deliveries, kept, strict=True):
            # A handler may have ended its own job, and the recorder may have recorded the outcome meanwhile.
            if not is_kept and delivery in queue.live and delivery.ended_by is None and delivery.job.ended_in is None:
                # First, because the recorder counts the loss of a handler that ends before this.
                queue.end(delivery, "lost")
                delivery.is_renewed = False
                with queue.lock:
                    queue.counters.lost += 1
                log(WARNING, "claim_lost", outcome=None, **job_fields(delivery))
        return monotonic() + plan.renew_after(queue.visibility)
