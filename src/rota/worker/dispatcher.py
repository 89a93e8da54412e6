"""Assigns a queue's claimed jobs to its concurrency slots."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress

from rota.core.clock import monotonic
from rota.worker.consumer import Consumer
from rota.worker.execution import Execution, Interruption
from rota.worker.executors.base import Executor
from rota.worker.handlers import ExecutorKind
from rota.worker.policy import Prefetch
from rota.worker.verdict import Decision

# Long enough for an idle worker to notice a released job.
YIELD_SECONDS = 0.3


class Dispatcher:
    """One queue's prefetch buffer and slots, which all executors share.

    A slot passes directly from a finished job to the next buffered one. That hand-over uses only atomic deque and dict
    operations, because a lock taken for every job would make the threads convoy behind the GIL. The thread that pops
    a job from `buffer`, `running` or `overdue` is responsible for completing it.

    Args:
        consumer: The queue.
        executors: The executor for each kind of handler.
        admit: Decides whether a job may start. If not, it is released.
        complete: Receives each job once its decision is made, and whether storing that can wait for more jobs.
    """

    def __init__(
        self,
        consumer: Consumer,
        executors: Mapping[ExecutorKind, Executor],
        admit: Callable[[Execution], bool],
        complete: Callable[[Execution, bool], None],
    ) -> None:
        self.consumer = consumer
        self.concurrency = consumer.config.concurrency
        self.prefetch = Prefetch(self.concurrency)
        self.free_slots = self.concurrency
        self.on_slot_freed: Callable[[], None] = lambda: None
        self.buffer: deque[Execution] = deque()
        self.running: dict[Execution, Executor] = {}
        self.abandoned: set[Execution] = set()
        """Handlers that could not be stopped. They no longer occupy a slot."""
        self.overdue: dict[Execution, float] = {}
        """Abandoned handlers that still hold their lease, with the time at which each was abandoned."""
        self.yields_until = 0.0
        """Unless 0, the time until which the worker claims nothing from this queue, so that other workers can."""
        self._executors = executors
        self._admit = admit
        self._complete = complete
        self._lock = threading.Lock()

    @property
    def unsettled(self) -> int:
        """The approximate number of finished jobs whose outcome is not stored yet."""
        return max(len(self.consumer.leases) - len(self.buffer) - len(self.running) - len(self.overdue), 0)

    def submit(self, executions: Iterable[Execution]) -> None:
        """Start as many jobs as there are free slots, and buffer the rest."""
        with self._lock:
            self.buffer.extend(executions)
            slots = min(self.free_slots, len(self.buffer))
            self.free_slots -= slots
        for _ in range(slots):
            self._fill_slot()

    def release(self, execution: Execution) -> None:
        """Return a job to its queue without consuming an attempt."""
        execution.finish(Decision("release"))
        self._complete(execution, False)

    def release_buffer(self) -> None:
        """Release all jobs that are waiting for a slot."""
        self.prefetch.reset()
        with suppress(IndexError):
            while True:
                self.release(self.buffer.pop())

    def withdraw(self, execution: Execution) -> None:
        """Release a job that its executor has been unable to start. A blocked event loop keeps the slot."""
        executor = self.running.get(execution)
        if executor is not None and executor.withdraw(execution) and self.running.pop(execution, None) is not None:
            if execution.handler.executor == "process":
                # The slot is needed for thread and async jobs, but must not take the same job back at once.
                self.yields_until = monotonic() + YIELD_SECONDS
                self._fill_slot()
            self.release(execution)

    def interrupt(self, execution: Execution, reason: Interruption) -> None:
        """Ask a job's handler to stop. A buffered job will never start."""
        if execution.interruption is None:
            execution.interruption = reason
            if executor := self.running.get(execution):
                executor.interrupt(execution)

    def abandon(self, execution: Execution, reason: Interruption) -> bool:
        """Reuse a handler's slot. After a timeout, keep its lease until it ends. Return False if it already has."""
        with self._lock:
            executor = self.running.pop(execution, None)
            if executor is None:
                return False
            execution.interruption = execution.interruption or reason
            execution.stop_timer()
            self.abandoned.add(execution)
            self.overdue[execution] = monotonic()
        executor.interrupt(execution)
        if execution.interruption != "timeout":
            self.settle_overdue(execution)
        self._fill_slot()
        return True

    def settle_overdue(self, execution: Execution) -> None:
        """Stop holding the lease of an abandoned handler."""
        if self.overdue.pop(execution, None) is not None:
            self.release(execution)  # `Execution.finish` turns this into a retry after a timeout.

    def _on_done(self, execution: Execution, decision: Decision) -> Execution | None:
        if self.running.pop(execution, None):
            execution.finish(decision)
            # A crash in the meantime would dead-letter a last attempt.
            self._complete(execution, bool(self.buffer) and execution.claim.attempts != execution.claim.max_attempts)
        else:
            with self._lock:
                if execution in self.abandoned:
                    self.abandoned.remove(execution)
                    self.settle_overdue(execution)
                    return None
        return self._fill_slot(execution.handler.executor)

    def _fill_slot(self, caller: ExecutorKind | None = None) -> Execution | None:
        """Start the next job in a slot, or return it if it belongs to the calling executor."""
        while execution := self._next_or_free_slot():
            kind = execution.handler.executor
            executor = self.running[execution] = self._executors[kind]
            has_lease = not execution.interruption and monotonic() - execution.renewed_at < self.consumer.visibility
            if has_lease and self._admit(execution):
                if kind == caller:
                    return execution
                executor.submit(execution, self._on_done)
                break
            if self.running.pop(execution, None):
                self.release(execution)
        return None

    def _next_or_free_slot(self) -> Execution | None:
        while True:
            try:
                return self.buffer.popleft()
            except IndexError:
                with self._lock:
                    if self.buffer:
                        continue
                    self.free_slots += 1
                self.on_slot_freed()
                return None
