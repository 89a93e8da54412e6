"""Runs async handlers on the worker's event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from rota.worker.events import Events
from rota.worker.execution import Execution
from rota.worker.executors.base import DoneCallback, Executor, execute_async
from rota.worker.verdict import Decision


class AsyncioExecutor(Executor):
    """Runs each job in its own asyncio task. Must be created in the task that runs the worker."""

    def __init__(self, events: Events) -> None:
        self._loop = asyncio.get_running_loop()
        self._worker_task = asyncio.current_task()
        self._events = events
        self._tasks: dict[Execution, asyncio.Task[None]] = {}
        # Popping a job from here is the atomic step that decides between starting and withdrawing it.
        self._unstarted: dict[Execution, bool] = {}

    def submit(self, execution: Execution, on_done: DoneCallback) -> None:
        """Schedule the job on the event loop."""
        self._unstarted[execution] = True
        self._call_soon(self._create_task, execution, on_done)

    def interrupt(self, execution: Execution) -> None:
        """Cancel the job's task."""
        self._call_soon(self._cancel, execution)

    def withdraw(self, execution: Execution) -> bool:
        """Take back a job that is waiting for a blocked event loop."""
        return self._unstarted.pop(execution, False)

    def _call_soon(self, callback: Callable[..., None], *args: Any) -> None:
        # If the loop is closed, the worker shuts down and releases the job.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(callback, *args)

    def _create_task(self, execution: Execution, on_done: DoneCallback) -> None:
        # Bypass the loop's task factory: an eager one would nest each job inside the previous one's stack.
        self._tasks[execution] = asyncio.Task(
            self._run(execution, on_done), loop=self._loop, name=execution.handler.label, context=execution.context
        )

    async def _run(self, execution: Execution, on_done: DoneCallback) -> None:
        if self._unstarted.pop(execution, False) and execution.interruption is None:
            decision = await execute_async(execution, self._events)
        else:
            decision = Decision("release")
        if isinstance(decision.exception, asyncio.CancelledError) and self._is_loop_shutting_down():
            execution.interruption = execution.interruption or "shutdown"
        del self._tasks[execution]
        if successor := on_done(execution, decision):
            self._unstarted[successor] = True
            self._create_task(successor, on_done)

    def _is_loop_shutting_down(self) -> bool:
        """Return whether the worker was cancelled too, as happens when `asyncio.run` cancels all tasks."""
        return self._worker_task is not None and self._worker_task.cancelling() > 0

    def _cancel(self, execution: Execution) -> None:
        # A task cancelled before its first step would never call `on_done`. It checks `interruption` instead.
        if execution not in self._tasks or execution.started_at is None:
            return
        if execution.interruption != "shutdown":
            execution.job.lost.set()
        if execution.interruption != "lease_lost" or execution.handler.cancel_on_lost:
            self._tasks[execution].cancel()
