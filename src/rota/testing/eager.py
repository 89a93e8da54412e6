"""Running jobs in the code that enqueues them, for `App.testing(eager=True)` and `Task.apply`."""

from __future__ import annotations

import contextvars
import secrets
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

from rota.client._sync.enqueue import store_jobs
from rota.client.options import JobSpec
from rota.core import validation
from rota.tasks.celery_calls import FinishedResult
from rota.tasks.context import running_job
from rota.tasks.outcomes import Retry, underlying_error
from rota.tasks.registry import Registry
from rota.testing.apps import Testing
from rota.worker import django
from rota.worker.execution import Execution
from rota.worker.executors.inline import InlineExecutor, active_drains
from rota.worker.hooks import select_hooks
from rota.worker.runtime import event_loop

__tracebackhide__ = True

MAX_ATTEMPTS = 10_000
# Deeper jobs wait for the enclosing drain, so that a task which enqueues itself cannot overflow the stack.
MAX_NESTING = 8


class EagerMode:
    """Runs the ready jobs after each commit."""

    def __init__(self, executor: Callable[[], InlineExecutor], *, raises: bool) -> None:
        self._executor = executor
        self._raises = raises

    def run(self) -> None:
        """Run the jobs in this thread, unless they have to wait for the job that enqueued them."""
        executor, job = self._executor(), running_job.get()
        depth = active_drains.get().count(executor)
        is_in_sync_task = job is not None and job.owner == threading.get_ident()
        if depth == 0 or (is_in_sync_task and depth < MAX_NESTING):
            _check_count(_drain(executor, MAX_ATTEMPTS, self._raises))

    async def arun(self) -> None:
        """Async version of `run`."""
        executor = self._executor()
        if executor not in active_drains.get():
            _check_count(await executor.adrain(MAX_ATTEMPTS, raises=self._raises))


def apply(registry: Registry, spec: JobSpec[Any], *, throw: bool) -> FinishedResult[Any]:
    """Run a job to its end in a private store."""
    spec = registry.prepare(spec)
    results: list[FinishedResult[Any]] = []

    def record(queue: str, executions: Sequence[Execution]) -> None:
        for execution in executions:
            if execution.claim.id == job.id and (execution.outcome == "ack" or execution.is_dead):
                _, value = select_hooks(execution)
                if isinstance(value, Retry):
                    value = underlying_error(value)
                results.append(FinishedResult(job.id, "FAILURE" if execution.is_dead else "SUCCESS", value))

    with (
        closing(Testing("memory://", registry.limits())) as private,
        closing(InlineExecutor(registry, private.store, validation.new_worker_id(), is_eager=True)) as executor,
    ):
        # Job IDs serve as idempotency keys, so this one must differ from those of other calls and of stored jobs.
        private.store.session.engine.transfer.set_last_id(2**52 + secrets.randbits(51))
        queue = private.store.queue(spec.queue or "default", **registry.fixed_options(spec.queue or "default"))
        (job,) = store_jobs(queue.context, [queue.context.new_job(spec)], None)
        executor.events.jobs_settled.subscribe(record)
        count = 0
        while not results and _drain(executor, 1, throw):
            _check_count(count := count + 1)
    if not results:
        raise RuntimeError(f"{spec.name} is waiting, so apply() cannot finish it: use app.testing() and its clock")
    return results[0]


def _drain(executor: InlineExecutor, limit: int, raises: bool) -> int:
    """Drain in this thread, or in another one if an event loop occupies this one."""
    if event_loop.is_running():
        with ThreadPoolExecutor(1, thread_name_prefix="rota-eager") as pool:
            drained = pool.submit(contextvars.copy_context().run, _drain, executor, limit, raises)
            pool.submit(django.close_connections)
            return drained.result()
    with django.keep_connections():
        return executor.drain(limit, raises=raises)


def _check_count(count: int) -> None:
    if count == MAX_ATTEMPTS:
        raise RuntimeError(f"{count} attempts have run without a pause: does a task enqueue itself, or retry forever?")
