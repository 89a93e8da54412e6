"""The worker that runs the tasks of a backend."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from inspect import iscoroutinefunction
from typing import Any, NoReturn

from asgiref.sync import sync_to_async
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

import rota
from rota.contrib.django import results
from rota.contrib.django.backend import RotaBackend
from rota.contrib.django.framework import (
    DEFAULT_TASK_BACKEND_ALIAS,
    TaskContext,
    TaskResultStatus,
    signals,
    task_backends,
)
from rota.core import units
from rota.core.units import Duration
from rota.tasks.registry import JobHandler
from rota.worker.handlers import DEFAULT_CONCURRENCY

logger = logging.getLogger(__name__)


def worker(
    backend: str = DEFAULT_TASK_BACKEND_ALIAS,
    *,
    queues: Iterable[str] | None = None,
    concurrency: int = DEFAULT_CONCURRENCY,
    timeout: Duration | None = None,
) -> rota.App:
    """Return an app that runs the tasks of a backend, on all of its ``QUEUES`` or on some.

    Sync tasks run in threads and async ones on an event loop, ``concurrency`` of each queue at once. Raises
    ``ImproperlyConfigured`` if there is nothing to work on, and ``AppRegistryNotReady`` before ``django.setup()``.
    """
    # Without models, no task would be found.
    apps.check_models_ready()
    tasks = task_backends[backend]
    if not isinstance(tasks, RotaBackend):
        raise ImproperlyConfigured(f"TASKS[{backend!r}] is not a rota.contrib.django.RotaBackend")
    names = sorted(tasks.queues if queues is None else queues)
    if not names:
        raise ImproperlyConfigured(f"TASKS[{backend!r}] accepts tasks for any queue: say which ones to work on")
    unknown = [name for name in names if tasks.queues and name not in tasks.queues]
    if unknown:
        raise ImproperlyConfigured(f"TASKS[{backend!r}] has no queue {unknown[0]!r}, only {sorted(tasks.queues)}")

    def run(job: rota.Job) -> Any:
        attempt = Attempt(tasks, job)
        try:
            value = attempt.call()
        except (Exception, SystemExit) as error:
            attempt.fail(error)
        return attempt.succeed(value)

    async def run_async(job: rota.AsyncJob) -> Any:
        attempt = await sync_to_async(Attempt)(tasks, job)
        try:
            value = await attempt.call()
        except (Exception, SystemExit) as error:
            await sync_to_async(attempt.fail)(error)
        return await sync_to_async(attempt.succeed)(value)

    app = rota.App(tasks.url)
    seconds = None if timeout is None else units.seconds(units.positive(timeout, "timeout"))
    for name in names:
        app.queue(name, concurrency=concurrency)
        app._registry.add_handler(name, JobHandler(run, timeout=seconds, accepts=_is_sync))
        app._registry.add_handler(name, JobHandler(run_async, timeout=seconds, accepts=_is_async))
    return app


def _is_sync(path: str | None) -> bool:
    """Return whether there is a sync task at this path."""
    try:
        return not iscoroutinefunction(results.find_task(path or "").func)
    except Exception:
        return False


def _is_async(path: str | None) -> bool:
    """Return whether there is an async task at this path. If there is no task, log why and release the job."""
    try:
        return iscoroutinefunction(results.find_task(path or "").func)
    except Exception:
        logger.warning("no task %s is found here, so its job is released", path, exc_info=True)
        return False


class Attempt:
    """One run of a task. Receivers of signals may use the database, so only ``call`` may run on the event loop."""

    def __init__(self, backend: RotaBackend, job: Any) -> None:
        self._job = job
        self._sender = type(backend)
        self.result = results.read_job(job, backend.alias)
        signals.task_started.send_robust(self._sender, task_result=self.result)

    def call(self) -> Any:
        """Call the function of the task."""
        task = self.result.task
        context = [TaskContext(task_result=self.result)] if task.takes_context else []
        return task.func(*context, *self.result.args, **self.result.kwargs)

    def succeed(self, value: Any) -> Any:
        """Return what the worker stores as the result."""
        try:
            value = results.to_json(value)
            run = results.describe_run(self._job, value)
            # The worker would drop a result that is too large.
            self._job._queue.context.encode_result(run)
        except Exception as error:
            # Another attempt would do the work twice, and return the same.
            self.fail(error, is_final=True)
        self._end(TaskResultStatus.SUCCESSFUL, _return_value=value)
        return run

    def fail(self, error: BaseException, *, is_final: bool = False) -> NoReturn:
        """Raise what makes the worker store the error."""
        if isinstance(error, rota.Snooze):
            raise error
        is_final = is_final or isinstance(error, rota.Fail) or self._job.attempts == self._job.max_attempts
        delay, pause = (error.delay, error.pause) if isinstance(error, rota.Retry) else (None, None)
        if isinstance(error, rota.Fail | rota.Retry) and error.__cause__ is not None:
            error = error.__cause__
        self._leave_out_callers(error)
        text = results.describe_error(error)
        self.result.errors.append(results.read_error(text))
        self._end(TaskResultStatus.FAILED if is_final else TaskResultStatus.READY)
        raise rota.Fail(text) if is_final else rota.Retry(delay, text, pause=pause) from error

    def _leave_out_callers(self, error: BaseException) -> None:
        """Let the traceback begin with the function of the task."""
        trace = error.__traceback__
        while trace is not None and trace.tb_frame.f_code is not self.result.task.func.__code__:
            trace = trace.tb_next
        error.__traceback__ = trace or error.__traceback__

    def _end(self, status: Any, **values: Any) -> None:
        results.update(self.result, status=status, **values)
        if self.result.is_finished:
            results.update(self.result, finished_at=timezone.now())
            signals.task_finished.send_robust(self._sender, task_result=self.result)
