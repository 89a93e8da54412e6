"""The backend: enqueues tasks, and reads their results."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.utils import timezone
from django.utils.crypto import get_random_string

from rota.client import options as arguments
from rota.contrib.django import databases, results
from rota.contrib.django.framework import (
    DEFAULT_TASK_QUEUE_NAME,
    BaseTaskBackend,
    InvalidTask,
    InvalidTaskBackend,
    TaskResult,
    TaskResultDoesNotExist,
    TaskResultStatus,
    signals,
)
from rota.core import rules, units

_DEFAULTS = {"max_attempts": 1, "backoff": 5, "keep_done": 86_400, "keep_dead": None}
_OPTIONS = ("database", "url", "store", *_DEFAULTS)


class RotaBackend(BaseTaskBackend):
    """Stores tasks in a store of Rota, where a worker finds them (``manage.py rota_worker``).

    ``OPTIONS``:

    - ``database``: the alias in ``DATABASES`` of the database that has the tasks (``"default"``).
    - ``url``: another store instead, which takes no part in Django's transactions.
    - ``store``: options of ``rota.open``, such as ``{"schema": "jobs"}``.
    - ``max_attempts`` (1: a failure is final), ``backoff``, ``keep_done`` (a day) and ``keep_dead`` (for ever) of each
      task, as in ``store.queue``.
    """

    supports_defer = True
    supports_async_task = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        unknown = sorted(set(self.options) - set(_OPTIONS))
        if unknown:
            raise InvalidTaskBackend(f"TASKS[{alias!r}]: OPTIONS has no {unknown[0]!r}, only {', '.join(_OPTIONS)}")
        if "url" in self.options and "database" in self.options:
            raise InvalidTaskBackend(f"TASKS[{alias!r}]: OPTIONS has a url and a database: leave one of them out")
        self.database: str | None = None if "url" in self.options else self.options.get("database", DEFAULT_DB_ALIAS)
        """The database whose transactions include tasks. ``None``: the store has a URL of its own."""
        self._job_options = {name: self.options.get(name, default) for name, default in _DEFAULTS.items()}
        try:
            arguments.job_options(rules.DEFAULT_JOB_OPTIONS, **self._job_options)
        except (TypeError, ValueError) as error:
            raise InvalidTaskBackend(f"TASKS[{alias!r}]: {error}") from None
        self.supports_get_result = bool(self._job_options["keep_done"])

    @property
    def url(self) -> str:
        """The URL of the store. Raises ``ImproperlyConfigured`` if the settings lead to none."""
        options = self.options.get("store", {})
        if self.database is None:
            return databases.with_options(self.options["url"], options)
        return databases.url_of(self.database, options)

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        """Store a call of the task, in the transaction of this thread if there is one.

        Raises ``InvalidTask``, and ``TypeError``, ``ValueError`` or ``rota.PayloadError`` for arguments that are no
        JSON, before anything is stored.
        """
        self.validate_task(task)
        _check_path(task)
        store = databases.open_store(self.url)
        enqueued_at = units.seconds(store.session.engine.now())
        payload = {
            "args": results.to_json(list(args)),
            "kwargs": results.to_json(dict(kwargs)),
            "enqueued_at": enqueued_at,
        }
        run_at = task.run_after
        if run_at is not None:
            payload["run_after"] = run_at.isoformat()
            run_at = timezone.make_aware(run_at) if timezone.is_naive(run_at) else run_at
        connection = None if self.database is None else connections[self.database]
        if connection is not None and connection.get_autocommit():
            connection = None
        secret = get_random_string(24)
        job_id = store.queue(task.queue_name, **self._job_options).enqueue(
            payload,
            name=task.module_path,
            priority=int(task.priority),
            run_at=run_at,
            headers={results.SECRET: secret},
            tx=connection,
        )
        result = TaskResult(
            task=task,
            id=results.result_id(job_id, secret),
            status=TaskResultStatus.READY,
            enqueued_at=results.moment(enqueued_at),
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=payload["args"],
            kwargs=payload["kwargs"],
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )
        send = partial(signals.task_enqueued.send, type(self), task_result=result)
        if connection is not None and connection.in_atomic_block:
            transaction.on_commit(send, using=self.database, robust=True)
        else:
            send()
        return result

    def get_result(self, result_id: str) -> Any:
        """Return what became of a task.

        Raises ``TaskResultDoesNotExist`` for a task that another transaction has not committed, that is no longer kept,
        or that is of another backend, and ``InvalidTask`` if its function is not found.
        """
        if not self.supports_get_result:
            return super().get_result(result_id)
        job_id, _, secret = str(result_id).partition("-")
        if secret and re.fullmatch("[0-9]{1,19}", job_id):
            for job in self._find_jobs(int(job_id)):
                if job is not None and job.headers.get(results.SECRET) == secret:
                    return results.read_job(job, self.alias)
        raise TaskResultDoesNotExist(result_id)

    def _find_jobs(self, job_id: int) -> Iterator[Any]:
        """Yield what has this id in each queue: first what is committed, then what the open transaction has stored."""
        store = databases.open_store(self.url)
        queues = [store.queue(name) for name in self.queues or {*store.queues(), DEFAULT_TASK_QUEUE_NAME}]
        for queue in queues:
            yield queue.get_job(job_id)
        connection = None if self.database is None else connections[self.database]
        # Not with ``get_autocommit``, which connects, and that is refused on an event loop.
        if connection is not None and connection.connection is not None and not connection.autocommit:
            for queue in queues:
                row = queue._scope(connection).queue.get(job_id)
                yield None if row is None else queue._record(row)

    def check(self, **kwargs: Any) -> list[Any]:
        """Return the problems that ``manage.py check`` reports."""
        found = list(super().check(**kwargs))
        where = f"TASKS[{self.alias!r}]"
        try:
            with suppress(databases.InMemory):
                _ = self.url
        except ImproperlyConfigured as error:
            found.append(checks.Error(f"{where}: {error}", id="rota.E001"))
        if self.database is not None and not apps.is_installed("rota.contrib.django"):
            hint = "With it, manage.py migrate creates Rota's tables, and manage.py rota_worker runs the tasks."
            found.append(checks.Warning(f"{where}: rota.contrib.django is not in INSTALLED_APPS", hint, id="rota.W001"))
        return found


def _check_path(task: Any) -> None:
    """Raise ``InvalidTask`` if a worker would not find the task by its path."""
    module = sys.modules.get(task.func.__module__)
    found = getattr(module, task.func.__qualname__, None)
    if getattr(found, "func", None) is not task.func or task.func.__module__ == "__main__":
        raise InvalidTask(
            f"{task.module_path} does not lead to this task, so no worker would find it: decorate a function at the "
            "top level of a module that can be imported"
        )
