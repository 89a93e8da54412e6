"""Runs the app's `on_success`, `on_retry` and `on_dead` hooks once an outcome has been stored."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from rota.tasks.context import CurrentJob, running_job
from rota.tasks.outcomes import Fail, Retry
from rota.tasks.resources import aopen_resources, open_resources, run_on_loop
from rota.worker import django
from rota.worker.events import Events
from rota.worker.execution import Execution
from rota.worker.handlers import describe_function
from rota.worker.logs import ERROR, log_job
from rota.worker.threads import ThreadPool

HOOK_THREADS = 10

Hooks = Sequence[Callable[..., Any]]


class HookRunner:
    """Runs hooks in background threads, so that a slow hook does not delay other jobs' settlements."""

    def __init__(self, events: Events) -> None:
        # A job always uses the same thread, which keeps the hooks of its attempts in order.
        self.pools = [ThreadPool("rota-hooks", max_threads=1) for _ in range(HOOK_THREADS)]
        self.pending: set[Execution] = set()
        """Jobs whose hooks have not finished."""
        events.jobs_settled.subscribe(self._on_settled)

    def _on_settled(self, queue: str, executions: Sequence[Execution]) -> None:
        for execution in executions:
            hooks, argument = select_hooks(execution)
            if hooks:
                self.pending.add(execution)
                # Hash the ID's text: consecutive IDs may be any fixed distance apart.
                pool = self.pools[hash(str(execution.claim.id)) % HOOK_THREADS]
                pool.submit(partial(self._run, execution, hooks, argument))

    def _run(self, execution: Execution, hooks: Hooks, argument: Any) -> None:
        run_hooks(execution, hooks, argument)
        self.pending.discard(execution)


def select_hooks(execution: Execution) -> tuple[Hooks, Any]:
    """Return the hooks for a job's outcome, and their second argument. Releases and lost leases have none."""
    handler, error = execution.handler, execution.decision.exception
    if execution.outcome == "ack":
        return handler.on_success, execution.decision.result
    # There is no exception if the handler called `job.fail()` or `job.retry()` itself.
    if execution.is_dead:
        return handler.on_dead, Fail() if error is None else error
    if execution.outcome == "retry":
        return handler.on_retry, Retry() if error is None else error
    return (), None


def run_hooks(execution: Execution, hooks: Hooks, argument: Any) -> None:
    """Call hooks in a copy of the job's context, and log their errors."""
    for hook in hooks:
        try:
            execution.context.copy().run(_call_hook, hook, execution, argument)
        except BaseException as error:
            log_job(ERROR, "hook_failed", execution, error, hook=describe_function(hook), error=type(error).__name__)


def _call_hook(hook: Callable[..., Any], execution: Execution, argument: Any) -> None:
    running_job.set(execution.job)
    execution.job.owner = None  # The run is over, so a hook cannot take workflow steps.
    with open_resources(django.middleware(is_async=False)):
        result = hook(CurrentJob(execution.job), argument)
    if inspect.iscoroutine(result):
        run_on_loop.get()(_await_hook(result))


async def _await_hook(coroutine: Awaitable[Any]) -> None:
    async with aopen_resources(django.middleware(is_async=True)):
        await coroutine
