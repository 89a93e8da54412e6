"""Running `django.tasks` tasks in Rota's worker."""

from __future__ import annotations

import functools
from inspect import iscoroutinefunction
from typing import Any, NoReturn

from asgiref.sync import sync_to_async
from django.utils import timezone

from rota.contrib.django import results
from rota.contrib.django.config import load_config
from rota.contrib.django.discovery import find_task
from rota.contrib.django.framework import TaskContext, TaskResultStatus, signals, task_backends
from rota.core.units import Duration
from rota.tasks.context import CurrentJob
from rota.tasks.definitions import JobHandler
from rota.tasks.hooks import Hook
from rota.tasks.outcomes import Fail, Retry, Snooze, underlying_error


def django_task_handlers(alias: str) -> list[JobHandler]:
    """Return the handlers for a backend's sync and async tasks."""

    def run(job: Any) -> Any:
        attempt = _Attempt(alias, job)
        try:
            value = attempt.call()
        except (Exception, SystemExit) as error:
            attempt.fail(error)
        return attempt.succeed(value)

    async def arun(job: Any) -> Any:
        attempt = await sync_to_async(_Attempt)(alias, job)
        try:
            value = await attempt.call()
        except (Exception, SystemExit) as error:
            await sync_to_async(attempt.fail)(error)
        return await sync_to_async(attempt.succeed)(value)

    options = load_config(alias).django_task_options

    def retry_policy(attempt: int, error: BaseException) -> Duration | None:
        # `_Attempt` wraps the task's exception.
        cause = error.__cause__ if isinstance(error, Retry) else None
        return None if options.retry_policy is None else options.retry_policy(attempt, cause or error)

    handler = functools.partial(JobHandler, timeout=options.timeout, label="django.tasks", retry_policy=retry_policy)
    return [
        handler(run, accepts=functools.partial(_is_task, is_async=False)),
        handler(arun, accepts=functools.partial(_is_task, is_async=True)),
    ]


def _is_task(path: str | None, *, is_async: bool) -> bool:
    task = find_task(path)
    return task is not None and iscoroutinefunction(task.func) == is_async


def adapt_hook(hook: Hook) -> Hook:
    """Wrap an outcome hook so that it gets a Django task's own result or exception, not what `_Attempt` makes of it."""

    def call(job: CurrentJob, outcome: Any) -> Any:
        if results.TOKEN_HEADER in job.headers:
            if isinstance(outcome, Fail | Retry):
                outcome = outcome.__cause__
            elif isinstance(outcome, dict):
                outcome = outcome["return_value"]
        return hook(job, outcome)

    async def acall(job: CurrentJob, outcome: Any) -> Any:
        return await call(job, outcome)

    return functools.wraps(hook)(acall if iscoroutinefunction(hook) else call)


class _Attempt:
    """One run of a task. Signal receivers may query the database, so only `call` is safe on an event loop."""

    def __init__(self, alias: str, job: Any) -> None:
        self._job = job
        self._options = load_config(alias).django_task_options
        self._sender = type(task_backends[alias])
        self._result = results.from_job(job, alias)
        signals.task_started.send_robust(self._sender, task_result=self._result)

    def call(self) -> Any:
        result = self._result
        context = [TaskContext(task_result=result)] if result.task.takes_context else []
        return result.task.func(*context, *result.args, **result.kwargs)

    def succeed(self, value: Any) -> dict[str, Any]:
        """Return the job's result, which adds the details that Rota does not keep for finished jobs."""
        job = self._job
        try:
            value = results.to_json(value)
            stored = {"return_value": value, "started_at": job.claimed_at, "worker_id": job.worker_id}
            job.context.encode_result(stored)
        except Exception as error:
            # A retry would repeat the work and return the same unstorable value.
            self.fail(error, is_final=True)
        self._finish(TaskResultStatus.SUCCESSFUL, _return_value=value)
        return stored

    def fail(self, error: BaseException, *, is_final: bool = False) -> NoReturn:
        """Raise the outcome that makes the worker store the error in the format that `results` reads."""
        if isinstance(error, Snooze):
            raise error
        is_final = is_final or self._is_final(error)
        delay, pause = (error.delay, error.pause) if isinstance(error, Retry) else (None, None)
        if isinstance(error, Fail | Retry) and (error.__cause__ or not error.reason):
            error = underlying_error(error)
        self._trim_traceback(error)
        text = results.encode_error(error)
        self._result.errors.append(results.decode_error(text))
        if not is_final:
            results.update(self._result, status=TaskResultStatus.READY)
            raise Retry(delay, text, pause=pause) from error
        self._finish(TaskResultStatus.FAILED)
        raise Fail(text) from error

    def _is_final(self, error: BaseException) -> bool:
        if isinstance(error, Fail) or self._job.attempts == self._job.max_attempts:
            return True
        return not isinstance(error, Retry) and self._options.is_final(error)

    def _trim_traceback(self, error: BaseException) -> None:
        """Drop the frames above the task's function."""
        traceback = error.__traceback__
        while traceback is not None and traceback.tb_frame.f_code is not self._result.task.func.__code__:
            traceback = traceback.tb_next
        error.__traceback__ = traceback or error.__traceback__

    def _finish(self, status: Any, **fields: Any) -> None:
        results.update(self._result, status=status, finished_at=timezone.now(), **fields)
        signals.task_finished.send_robust(self._sender, task_result=self._result)
