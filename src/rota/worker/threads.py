"""Runs sync handlers in threads, and those with ``processes=True`` in processes for which a thread waits."""

from __future__ import annotations

import contextvars
import queue as queues
import threading
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from rota.core.clock import monotonic
from rota.worker.failures import CannotRun
from rota.worker.plan import EndedBy
from rota.worker.processes import Process, ProcessDied, find_process
from rota.worker.runners import Runner
from rota.worker.tracing import trace

if TYPE_CHECKING:
    from rota.worker.queues import Delivery, WorkedQueue


class ThreadRunner(Runner):
    """Runs the sync handlers of one queue in daemon threads, which start when they are needed."""

    def __init__(
        self,
        queue: WorkedQueue,
        context: contextvars.Context,
        record: Callable[[Delivery], None],
        watch: Callable[[float], None],
        on_broken: Callable[[BaseException], None],
    ) -> None:
        super().__init__(queue, context, record)
        # Called with the time at which a handler has to end.
        self._watch = watch
        self._on_broken = on_broken
        # One token for each job that was given. Jobs can be taken back, and then a thread finds none.
        self._tokens: queues.SimpleQueue[bool] = queues.SimpleQueue()
        self._threads: list[threading.Thread] = []

    def give(self, deliveries: Sequence[Delivery]) -> None:
        self.waiting.extend(deliveries)
        for _ in range(min(self._concurrency, len(self._queue.live)) - len(self._threads)):
            thread = threading.Thread(target=self._work, name=f"rota-handler-{self._queue.name}", daemon=True)
            thread.start()
            self._threads.append(thread)
        for _ in deliveries:
            self._tokens.put(True)

    def _work(self) -> None:
        process: Process | None = None
        try:
            while self._tokens.get():
                try:
                    delivery = self.waiting.popleft()
                except IndexError:
                    continue
                process = self._run(delivery, process)
        finally:
            if process is not None:
                process.close()

    def _run(self, delivery: Delivery, process: Process | None) -> Process | None:
        """Run a handler, and return the process of this thread, if there is one."""
        handler = delivery.handler
        result: Any = None
        error: BaseException | None = None
        try:
            ready = None
            if handler.runs == "process":
                # The time that the process needs to start does not count for the timeout.
                previous, process = process, None
                ready = process = find_process(previous, delivery)
            delivery.started_at = monotonic()
            if handler.timeout is not None:
                self._watch(delivery.started_at + handler.timeout)
            # Each handler gets its own copy of the context, so that nothing that it sets there reaches the next one.
            context = self._context.copy()
            if delivery.ended_by not in ("lost", "left"):
                with trace(delivery, context.run):
                    result = context.run(handler.call, delivery.job) if ready is None else ready.handle(delivery)
        except BaseException as raised:
            error = raised
            if isinstance(error, ProcessDied):
                process = None
        self._check_fork(delivery)
        if isinstance(error, CannotRun):
            # Stop claiming first, so that this worker does not claim the released job again.
            self._on_broken(error)
        delivery.end(result, error)
        # Its traceback refers to this frame. Without this, only the garbage collector would free what the handler held.
        error = None
        self._record(delivery)
        self._queue.feed()
        return process

    def _end(self, delivery: Delivery, ended_by: EndedBy) -> None:
        if delivery not in self._queue.live:
            return
        in_process = delivery.handler.runs == "process"
        if delivery.ended_by is None or (in_process and ended_by in ("lost", "left")):
            delivery.ended_by = "overdue" if ended_by == "timeout" and not in_process else ended_by
        if in_process:
            # The thread that waits for the process looks at ``ended_by`` every tenth of a second, and kills it.
            return
        delivery.job.lost.set()
        if delivery.ended_by == "overdue" and ended_by == "timeout":
            self._record_timeout(delivery)

    def close(self) -> None:
        """Let the threads end as soon as they are free."""
        for _ in self._threads:
            self._tokens.put(False)

    def join(self, deadline: float) -> None:
        """Wait for the threads."""
        for thread in self._threads:
            thread.join(max(0.0, deadline - monotonic()))
