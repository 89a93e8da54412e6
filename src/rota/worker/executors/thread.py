"""Runs sync handlers in threads."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from rota.utils.event_loops import is_on_event_loop
from rota.utils.threads import ThreadPool
from rota.worker.decisions import Decision
from rota.worker.events import Events
from rota.worker.execution import Execution
from rota.worker.executors.base import DoneCallback, Executor, execute


class ThreadExecutor(Executor):
    """Runs handlers in a thread pool that all queues share."""

    def __init__(self, threads: ThreadPool, events: Events, on_fatal: Callable[[BaseException], None]) -> None:
        self._threads = threads
        self._events = events
        self._on_fatal = on_fatal

    def submit(self, execution: Execution, on_done: DoneCallback) -> None:
        """Run the job in a pool thread."""
        try:
            self._threads.submit(partial(self._work, [execution], on_done))
        except RuntimeError as error:
            self._on_fatal(error)
            on_done(execution, Decision("release"))

    def _work(self, first: list[Execution], on_done: DoneCallback) -> None:
        # The pool keeps this call's arguments for as long as jobs keep coming, which must not include a payload.
        execution: Execution | None = first.pop()
        while execution is not None:
            decision = execution.context.run(execute, execution, self._events, execution.handler.run)
            execution = on_done(execution, decision)
            if execution is not None and is_on_event_loop():  # The job left a loop running, so this thread retires.
                return self.submit(execution, on_done)
