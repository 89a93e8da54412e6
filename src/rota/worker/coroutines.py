"""Runs async handlers, each in a task of its own on the event loop of the worker.

Methods that other threads may call say so. All others run in the thread of the event loop.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable, Sequence
from sys import modules
from typing import TYPE_CHECKING, Any

from rota.core.clock import monotonic
from rota.worker.logs import WARNING, job_fields, log
from rota.worker.plan import EndedBy
from rota.worker.runners import Runner
from rota.worker.tracing import API, trace

if TYPE_CHECKING:
    from rota.worker.queues import Delivery, WorkedQueue


class Abandoned(BaseException):
    """Raised by a signal handler in a handler that blocks the event loop, after the worker has released its job."""


class LoopRunner(Runner):
    """Runs the async handlers of one queue."""

    def __init__(
        self,
        queue: WorkedQueue,
        context: contextvars.Context,
        record: Callable[[Delivery], None],
        watch: Callable[[float], None],
        is_stopping: Callable[[], bool],
    ) -> None:
        super().__init__(queue, context, record)
        self._loop = loop = asyncio.get_running_loop()
        # Called with the time at which a handler has to end, because it may block the loop then.
        self._watch = watch
        self._is_stopping = is_stopping
        self._uses_plain_tasks = loop.get_task_factory() is None
        self._task_name = queue.handlers.all[0].label if len(queue.handlers.all) == 1 else queue.name
        self._running = 0
        self._beginning = 0
        """How many of these tasks have not begun. Their jobs still wait, so that they can be taken back."""
        self._calls = self._answers = 0
        self._is_filling = False

    def give(self, deliveries: Sequence[Delivery]) -> None:
        self.waiting.extend(deliveries)
        self._calls += 1
        self._call_soon(self._answer, self._calls)

    def _answer(self, call: int) -> None:
        self._answers = call
        self._fill()
        self._feed()

    def is_blocked(self) -> bool:
        return self._answers < self._calls or self._beginning > 0

    def _feed(self) -> None:
        if self._queue.is_hungry:
            self._queue.feed()

    def _call_soon(self, function: Callable[..., None], *args: Any) -> None:
        try:
            self._loop.call_soon_threadsafe(function, *args)
        except RuntimeError:
            # The loop is closed. The worker stops and releases the jobs.
            pass

    def _fill(self) -> None:
        """Start tasks in the free slots."""
        if self._is_filling:
            # With an eager task factory, a handler may end while it is started, and call this.
            return
        self._is_filling = True
        try:
            while self._running < self._concurrency and self._beginning < len(self.waiting):
                self._start()
        finally:
            self._is_filling = False

    def _start(self) -> None:
        self._running += 1
        self._beginning += 1
        # Each handler gets its own copy of the context, so that nothing that it sets there reaches the next one.
        context = self._context.copy()
        if self._uses_plain_tasks:
            # Without a name, each task would format one.
            asyncio.Task(self._run(), loop=self._loop, name=self._task_name, context=context)
        else:
            self._loop.create_task(self._run(), context=context)

    async def _run(self) -> None:
        self._beginning -= 1
        try:
            delivery = self.waiting.popleft()
        except IndexError:
            # The job was taken back.
            self._running -= 1
            self._feed()
            return
        handler = delivery.handler
        # Without the loop, Python would ask the system for the number of the process, which takes a microsecond.
        delivery.runs_in = asyncio.current_task(self._loop)
        result = error = timer = None
        delivery.started_at = monotonic()
        if delivery.ended_by is None:
            if handler.timeout is not None:
                timer = self._loop.call_later(handler.timeout, self._time_out, delivery)
                self._watch(delivery.started_at + handler.timeout)
            try:
                if API in modules:
                    with trace(delivery):
                        result = handler.check(await handler.call(delivery.job))
                else:
                    result = await handler.call(delivery.job)
                    if result is not None:
                        handler.check(result)
            except Abandoned:
                # The task must not raise it, because nothing would retrieve it.
                log(WARNING, "handler_abandoned", **job_fields(delivery))
                return
            except BaseException as raised:
                if isinstance(raised, GeneratorExit) and delivery.ended_by in ("left", "overdue"):
                    # The task is deleted after the end of its loop, in any thread.
                    return
                if isinstance(raised, asyncio.CancelledError) and delivery.ended_by is None and self._is_stopping():
                    # The program has cancelled all tasks of this loop, also this one.
                    delivery.ended_by = "stopped"
                error = raised
            if self.is_forked:
                self._check_fork(delivery)
            if timer is not None:
                timer.cancel()
        else:
            error = asyncio.CancelledError()
        delivery.end(result, error)
        # Its traceback refers to this frame. Without this, only the garbage collector would free what the handler held.
        error = None
        self._record(delivery)
        delivery.runs_in = None
        self._running -= 1
        if self._beginning < len(self.waiting):
            self._fill()
        self._feed()

    def _time_out(self, delivery: Delivery) -> None:
        if delivery.ended_by is None:
            delivery.ended_by = "timeout"
        elif delivery.ended_by != "overdue":
            return
        self._cancel(delivery)

    def _end(self, delivery: Delivery, ended_by: EndedBy) -> None:
        if ended_by == "timeout":
            # The handler blocks the loop or ignores its cancellation.
            if delivery in self._queue.live:
                delivery.ended_by = "overdue"
                self._record_timeout(delivery)
                self._call_soon(delivery.job.lost.set)
            return
        # Set now, because a handler that blocks the loop may return before the loop can cancel it.
        if delivery.ended_by is None or ended_by != "stopped":
            delivery.ended_by = ended_by
        self._call_soon(self._end_on_loop, delivery, ended_by)

    def _end_on_loop(self, delivery: Delivery, ended_by: EndedBy) -> None:
        if delivery not in self._queue.live:
            return
        if ended_by == "lost":
            delivery.job.lost.set()
        if ended_by != "lost" or delivery.handler.cancel_on_lost:
            self._cancel(delivery)

    def _cancel(self, delivery: Delivery) -> None:
        # A task that is cancelled before it has started would never run to its end. It looks at ``ended_by``.
        if delivery.runs_in is not None and delivery.started_at:
            delivery.runs_in.cancel()
