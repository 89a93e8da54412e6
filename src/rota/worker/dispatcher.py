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
from rota.worker.policy import Prefetch, is_last_attempt
from rota.worker.verdict import Decision


class Dispatcher:
    """One queue's prefetch buffer and slots, which all executors share.

    A slot passes directly from a finished job to the next buffered one. That hand-over uses only atomic deque and dict
    operations, because a lock taken for every job would make the threads convoy behind the GIL. The thread that pops
    a job from `buffer` or `running` is responsible for completing it.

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
        """Handlers that could not be stopped. Their jobs are settled, and they no longer occupy a slot."""
        self._executors = executors
        self._admit = admit
        self._complete = complete
        self._lock = threading.Lock()

    @property
    def unsettled(self) -> int:
        """The approximate number of finished jobs whose outcome is not stored yet."""
        return max(len(self.consumer.leases) - len(self.buffer) - len(self.running), 0)

    def submit(self, executions: Iterable[Execution]) -> None:
        """Start as many jobs as there are free slots, and buffer the rest."""
        with self._lock:
            self.buffer.extend(executions)
            slots = min(self.free_slots, len(self.buffer))
            self.free_slots -= slots
        for _ in range(slots):
            self._fill_slot()

    def release(self, execution: Execution, decision: Decision | None = None) -> None:
        """Return a job to its queue without consuming an attempt."""
        execution.finish(decision or Decision("release"))
        self._complete(execution, False)

    def release_buffer(self) -> None:
        """Release all jobs that are waiting for a slot."""
        self.prefetch.reset()
        with suppress(IndexError):
            while True:
                self.release(self.buffer.pop())

    def withdraw(self, execution: Execution) -> None:
        """Release a job that its executor has been unable to start. The slot stays taken until it catches up."""
        executor = self.running.get(execution)
        if executor is not None and executor.withdraw(execution) and self.running.pop(execution, None) is not None:
            self.release(execution)

    def interrupt(self, execution: Execution, reason: Interruption) -> None:
        """Ask a job's handler to stop. A buffered job will never start."""
        if execution.interruption is None:
            execution.interruption = reason
            if executor := self.running.get(execution):
                executor.interrupt(execution)

    def abandon(self, execution: Execution, reason: Interruption) -> bool:
        """Settle a job without waiting for its handler, and reuse its slot. Return False if it already finished."""
        with self._lock:
            executor = self.running.pop(execution, None)
            if executor is None:
                return False
            self.abandoned.add(execution)
        execution.interruption = execution.interruption or reason
        executor.interrupt(execution)
        self.release(execution)  # `Execution.finish` turns this into a retry after a timeout.
        self._fill_slot()
        return True

    def _on_done(self, execution: Execution, decision: Decision) -> Execution | None:
        if self.running.pop(execution, None):
            execution.finish(decision)
            # A crash in the meantime would dead-letter a last attempt.
            self._complete(execution, bool(self.buffer) and not is_last_attempt(execution.claim))
        else:
            with self._lock:
                if execution in self.abandoned:
                    self.abandoned.remove(execution)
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
