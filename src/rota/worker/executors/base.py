"""The executor interface, and the steps that every executor takes around a handler."""

from __future__ import annotations

import asyncio
import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from rota.core import forks
from rota.core.clock import monotonic
from rota.worker.events import Events
from rota.worker.execution import Execution
from rota.worker.observability.logs import ERROR, log_job
from rota.worker.verdict import Decision

DoneCallback = Callable[[Execution, Decision], Execution | None]
"""Reports a handler's decision. May return another job, which the executor must run next."""

_fork_depth = 0


class Executor(ABC):
    """Runs handlers. All methods are thread-safe and return at once."""

    @abstractmethod
    def submit(self, execution: Execution, on_done: DoneCallback) -> None:
        """Run a job's handler, then call `on_done`."""

    @abstractmethod
    def interrupt(self, execution: Execution) -> None:
        """Stop a handler if possible. `execution.interruption` holds the reason."""

    def withdraw(self, execution: Execution) -> bool:
        """Prevent a submitted job from starting, and return whether that succeeded."""
        return False


def execute(execution: Execution, events: Events, run: Callable[[Any], Decision]) -> Decision:
    """Call `run` with the job. The caller must have entered `execution.context`."""
    depth = _fork_depth
    execution.started_at = monotonic()
    events.job_started.emit(execution)
    decision = run(execution.job)
    if depth != _fork_depth:
        _exit_forked_child(execution)
    events.job_returned.emit(execution, decision)
    return decision


async def execute_async(execution: Execution, events: Events) -> Decision:
    """Await a handler, cancelling it at its timeout. The current task must use `execution.context`."""
    depth, handler = _fork_depth, execution.handler
    execution.started_at = monotonic()
    events.job_started.emit(execution)
    if handler.timeout is None:
        decision = await handler.arun(execution.job)
    else:
        timer = asyncio.get_running_loop().call_later(handler.timeout, _time_out, execution, asyncio.current_task())
        decision = await handler.arun(execution.job)
        timer.cancel()
    if depth != _fork_depth:
        _exit_forked_child(execution)
    events.job_returned.emit(execution, decision)
    return decision


def _time_out(execution: Execution, task: Any) -> None:
    execution.interruption = execution.interruption or "timeout"
    execution.job.lost.set()
    task.cancel()


def _exit_forked_child(execution: Execution) -> None:
    """Exit a child that returned from the handler that forked it, before it runs the parent's other jobs."""
    log_job(ERROR, "forked_child_returned", execution)
    os._exit(1)


def _count_fork() -> None:
    global _fork_depth
    _fork_depth += 1


forks.in_child(_count_fork)
