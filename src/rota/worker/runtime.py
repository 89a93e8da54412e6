"""A running worker: its threads, and the one that stops them in order."""

from __future__ import annotations

import asyncio
import atexit
import contextvars
import os
import queue as queues
import threading
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Literal

from rota.core.clock import monotonic
from rota.tasks.resources import run_on_loop
from rota.worker import plan
from rota.worker.chores import Chore, ChoresThread
from rota.worker.claiming import Claimer
from rota.worker.coroutines import LoopRunner
from rota.worker.handlers import QueueHandlers
from rota.worker.health import State, WorkerHealth
from rota.worker.logs import INFO, WARNING, log
from rota.worker.loops import run_from_thread
from rota.worker.queues import Delivery, WorkedQueue
from rota.worker.recording import Recorder
from rota.worker.renewing import Renewer
from rota.worker.reporting import Reporter
from rota.worker.sweeping import Sweeper
from rota.worker.threads import ThreadRunner

if TYPE_CHECKING:
    from rota.client._sync.store import Store

Order = Literal["finish", "stop", "signal", "now", "loop closed"]
_LOOK = 0.02
_LOOK_AT_LOOP = 1.0
# A signal can come twice, from the supervisor and from a program in between, such as dumb-init. Within this time, both
# are one, because a second signal ends the grace.
_ONE_SIGNAL = 0.05
# How long a stopping worker waits for calls of the store that are on their way.
_PATIENCE = 5.0
# A store that does not answer for so long hangs. PostgreSQL does that if commits wait for a standby that is gone.
_HANGING = 10.0
# An event loop that does not respond for so long is blocked by a handler.
_RESPONSE = 1.0


class Runtime:
    """One run of a worker on an opened store and an event loop."""

    def __init__(
        self,
        handlers: Sequence[QueueHandlers],
        store: Store,
        chores: Sequence[Chore],
        *,
        worker_id: str,
        grace: float | None,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._task = asyncio.current_task()
        self._worker_id = worker_id
        self._grace = grace
        self.state: State = "idle"
        # A signal handler may write to a SimpleQueue, whatever it has interrupted.
        self.orders: queues.SimpleQueue[Order] = queues.SimpleQueue()
        self._started_at: float | None = None
        self._hanging_since: float | None = None
        self._error: BaseException | None = None
        self._ended: asyncio.Future[None] = self._loop.create_future()
        self._loop_has_responded = threading.Event()
        self.has_announced_stop = False
        """Whether another signal is a second one."""
        self.on_blocked: Callable[[], None] | None = None
        """Called if a handler still blocks the event loop after its job was released."""
        self.queues = [WorkedQueue(one, store, worker_id) for one in handlers]
        self._recorder = Recorder(self.queues)
        self._renewer = Renewer(self.queues)
        self._thread_runners: list[ThreadRunner] = []
        # Each handler gets a copy of this context.
        context = contextvars.copy_context()
        context.run(run_on_loop.set, run_from_thread(self._loop))
        for queue in self.queues:
            queue.look_at = self._renewer.watch
            for place in queue.handlers.possible_places:
                if place == "loop":
                    queue.runners[place] = LoopRunner(
                        queue, context, self._recorder.put, self._renewer.watch, self._is_cancelled
                    )
                else:
                    runner = ThreadRunner(queue, context, self._recorder.put, self._renewer.watch, self._on_broken)
                    queue.runners[place] = runner
                    self._thread_runners.append(runner)
        self._claimers = [Claimer(queue, self._recorder, self._renewer.watch, self._on_broken) for queue in self.queues]
        random = store.session.rng.random
        self._sweeper = Sweeper(self.queues, random)
        self._reporter = Reporter(self.queues, store, worker_id)
        self._chores = ChoresThread(chores, store.session.notifier, random)
        self._process = os.getpid()
        self._has_begun = threading.Event()
        """Set when all threads have been started."""
        self._supervisor = threading.Thread(target=self._supervise, name="rota-supervisor", daemon=True)

    async def run(self) -> None:
        """Work until an order to stop comes. If this task is cancelled, stop at once and release all jobs first.

        Raises the error because of which the worker cannot continue.
        """
        self.state = "working"
        self._started_at = time.time()
        log(INFO, "worker_started", worker_id=self._worker_id, queues=[queue.name for queue in self.queues])
        self._supervisor.start()
        # It has to run before the processes of handlers are killed, so register it later than that.
        atexit.register(self.end_with_program)
        try:
            for thread in (self._recorder, self._renewer, self._sweeper, self._reporter, self._chores):
                thread.start()
            # Jobs need all the other threads.
            for claimer in self._claimers:
                claimer.start()
        except RuntimeError as error:
            # The system starts no more threads.
            self._on_broken(error)
        finally:
            self._has_begun.set()
        cancelled: asyncio.CancelledError | None = None
        while not self._ended.done():
            try:
                await asyncio.shield(self._ended)
            except asyncio.CancelledError as error:
                cancelled = error
                self.orders.put("now")
        self._supervisor.join(_PATIENCE)
        atexit.unregister(self.end_with_program)
        if cancelled is not None:
            raise cancelled
        if self._error is not None:
            raise self._error

    def end_with_program(self) -> None:
        """Give all jobs back, because the program ends and this worker runs in a daemon thread.

        Otherwise, the jobs would wait for the deadline of their claims, and their attempts would count.
        """
        if self._process == os.getpid():
            self.orders.put("now")
            self._supervisor.join(_PATIENCE)

    @property
    def has_ended(self) -> bool:
        """Whether all its threads have ended."""
        return self._ended.done()

    def _is_cancelled(self) -> bool:
        """Return whether a cancelled handler was probably cancelled together with all tasks of the event loop."""
        return self.state == "stopping" or (self._task is not None and self._task.cancelling() > 0)

    def forked(self) -> None:
        """In a forked child: make sure that a handler that has forked does not continue there."""
        for queue in self.queues:
            for runner in queue.runners.values():
                runner.is_forked = True

    def health(self) -> WorkerHealth:
        """Return the numbers of this moment."""
        failing = [self._hanging_since, *self._failing_since()]
        return WorkerHealth(
            state=self.state,
            worker_id=self._worker_id,
            started_at=self._started_at,
            unrecorded=self._recorder.count(),
            store_failing_since=min((since for since in failing if since is not None), default=None),
            queues=tuple(queue.health() for queue in self.queues),
        )

    def _failing_since(self) -> list[float | None]:
        return [self._recorder.failing_since, *(claimer.failing_since for claimer in self._claimers)]

    def _look_at_store(self) -> None:
        """Log it if calls of the store do not return."""
        waited = max(self._recorder.waiting_time(), *(claimer.waiting_time() for claimer in self._claimers))
        if waited < _HANGING:
            if self._hanging_since is not None:
                self._hanging_since = None
                log(INFO, "store_back")
        elif self._hanging_since is None and not any(self._failing_since()):
            self._hanging_since = time.time() - waited
            log(WARNING, "store_failing", error=f"calls have not returned for {waited:.0f} seconds")

    def _on_broken(self, error: BaseException) -> None:
        """Stop because of an error that does not pass by itself."""
        for claimer in self._claimers:
            claimer.stop()
        if self._error is None:
            self._error = error
            self.orders.put("stop")

    # -- Stopping ------------------------------------------------------------------------------------------------------

    def _supervise(self) -> None:
        try:
            order = self._wait_for_order()
            # A thread that is just being started cannot be joined.
            self._has_begun.wait()
            self._stop(order)
        except BaseException as error:
            self._error = self._error or error
        finally:
            self.state = "idle"
            log(INFO, "worker_stopped", worker_id=self._worker_id)
            try:
                self._loop.call_soon_threadsafe(self._set_ended)
            except RuntimeError:
                # The loop is closed.
                self._loop_has_responded.set()
            if not self._loop_has_responded.wait(_RESPONSE) and self.on_blocked is not None:
                self.on_blocked()

    def _wait_for_order(self) -> Order:
        """Return the first order. If the event loop is closed, no handler runs any more and no order comes."""
        while True:
            try:
                return self.orders.get(timeout=_LOOK_AT_LOOP)
            except queues.Empty:
                if self._loop.is_closed():
                    return "loop closed"
                self._look_at_store()

    def _set_ended(self) -> None:
        self._loop_has_responded.set()
        if not self._ended.done():
            self._ended.set_result(None)

    def _stop(self, order: Order) -> None:
        self.state = "stopping"
        for claimer in self._claimers:
            claimer.stop()
        self._sweeper.stop()
        self._chores.stop()
        if order == "finish":
            order = self._finish()
        started_at = monotonic()
        for queue in self.queues:
            for runner in queue.runners.values():
                self._recorder.release(runner.take_back())
        if order == "signal":
            time.sleep(_ONE_SIGNAL)
        self.has_announced_stop = True
        log(INFO, "worker_stopping", order=order, running=self._live(), grace=self._grace)
        is_urgent = self._wait_for_handlers(started_at, is_urgent=order in ("now", "loop closed"))
        self._leave_all()
        for claimer in self._claimers:
            claimer.join(_PATIENCE)
        for runner in self._thread_runners:
            runner.close()
        self._record_rest(is_urgent=is_urgent)
        self._renewer.close()
        # It has to report the last outcomes, too.
        self._reporter.stop()
        self._sweeper.join(_PATIENCE)
        self._chores.join(_PATIENCE)
        self._reporter.join(_PATIENCE)
        deadline = monotonic() + _PATIENCE / 2
        for runner in self._thread_runners:
            runner.join(deadline)

    def _finish(self) -> Order:
        """Wait until all claimed jobs have ended, however long it takes, or until another order comes."""
        while self._live():
            order = self._next_order()
            if order not in (None, "finish"):
                return order
        return "finish"

    def _next_order(self) -> Order | None:
        """Return an order that comes within a moment."""
        try:
            return self.orders.get(timeout=_LOOK)
        except queues.Empty:
            return None

    def _live(self) -> int:
        return sum(len(queue.live) for queue in self.queues)

    def _wait_for_handlers(self, started_at: float, *, is_urgent: bool) -> bool:
        """Wait as ``plan.phase`` says, and return whether the worker has to stop at once."""
        urgent_at = 0.0 if is_urgent else None
        has_cancelled = False
        while True:
            elapsed = monotonic() - started_at
            phase = plan.phase(self._live(), elapsed, self._grace, urgent_at)
            if phase == "leaving":
                return urgent_at is not None
            if phase == "cancelling" and not has_cancelled:
                has_cancelled = True
                self._cancel_all()
            # A program may say "stop" several times without being in a hurry. A second signal is urgent.
            if self._next_order() in ("signal", "now") and urgent_at is None:
                urgent_at = monotonic() - started_at
                log(INFO, "worker_stopping_now", running=self._live())

    def _cancel_all(self) -> None:
        log(INFO, "worker_cancelling", running=self._live())
        for queue in self.queues:
            for delivery in list(queue.live):
                if delivery.handler.runs == "thread":
                    # A thread cannot be ended, so release its job now.
                    self._leave(delivery)
                else:
                    queue.end(delivery, "stopped")

    def _leave_all(self) -> None:
        """Release the jobs of all handlers that still run."""
        live = [delivery for queue in self.queues for delivery in list(queue.live)]
        for delivery in live:
            self._leave(delivery)
        if live:
            log(WARNING, "handlers_left_behind", count=len(live))

    def _leave(self, delivery: Delivery) -> None:
        queue = delivery.queue
        if delivery.ended_by not in ("lost", "overdue"):
            queue.end(delivery, "left")
            delivery.ended_by = "left"
            self._recorder.release([delivery.copy()])
        queue.live.discard(delivery)

    def _record_rest(self, *, is_urgent: bool) -> None:
        """Record outcomes as long as their claims are valid. If the worker must stop at once, give up soon."""
        self._recorder.close()
        deadline = monotonic() + _PATIENCE if is_urgent else float("inf")
        # After so many seconds in which the store hangs, no claim is valid any more.
        longest = max(queue.visibility for queue in self.queues)
        while not self._recorder.join(_LOOK) and monotonic() < deadline and self._recorder.waiting_time() < longest:
            if not self.orders.empty() and self.orders.get() in ("signal", "now"):
                deadline = min(deadline, monotonic() + _PATIENCE)
        self._recorder.abandon()
        self._recorder.join(_PATIENCE)
