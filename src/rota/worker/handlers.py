"""The functions that handle the jobs of a queue, as the worker calls them."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Sequence
from typing import Any, Literal

from rota.client._sync.store import Store
from rota.core import units
from rota.core.codecs import Codec
from rota.tasks.context import running_job
from rota.tasks.registry import JobHandler, Registry, first_options, running_app
from rota.tasks.resources import Resource, open_resources, aopen_resources
from rota.tasks.task import TaskDefinition
from rota.worker import django
from rota.worker.failures import ProcessError, check_return_value

DEFAULT_CONCURRENCY = 10
DEFAULT_VISIBILITY = 30
OUTBOX_TIMEOUT = 30
# The options of a queue that its jobs must obey wherever they run. They can change while workers run (L9).
_CHANGEABLE = ("max_running", "max_running_per_group", "rate", "rate_per_group", "limits", "on_dead")


class Handler:
    """A function that handles jobs, with its options."""

    def __init__(
        self,
        function: Callable[..., Any],
        invoke: Callable[[Any], Any],
        arounds: list[Resource[Any]],
        *,
        timeout: float | None = None,
        codec: Codec | None = None,
        cancel_on_lost: bool = True,
        accepts: Callable[[str | None], bool] | None = None,
    ) -> None:
        self.label = label_of(function)
        self.timeout = timeout
        self.codec = codec
        self.cancel_on_lost = cancel_on_lost
        self.accepts = accepts
        """Whether it handles jobs with this name. ``None``: all that no task handles."""
        self.task: TaskDefinition | None = None
        self.name: str | None = None
        """Of the task."""
        self.modules: list[str] = []
        """What another process has to import to run the task."""
        is_async = _is_async(function)
        self.runs: Literal["loop", "thread", "process"] = "loop" if is_async else "thread"
        """Where it runs: on the event loop of the worker, in a thread, or in another process, which can be killed."""
        self.check = functools.partial(check_return_value, self.label)
        """Returns a result, or raises ``TypeError`` if it shows that the work was not done."""
        make_call = _async_call if is_async else _sync_call
        self.call = make_call(invoke, self.check, [*django.arounds(is_async=is_async), *arounds])
        """Calls the function for a job. What an async function returns is to be awaited, and then to be checked."""

    def is_final(self, error: BaseException) -> bool:
        """Return whether another attempt is not worth it after this error."""
        if isinstance(error, ProcessError):
            return error.is_final
        return self.task is not None and self.task.options.is_final(error)


def _sync_call(
    invoke: Callable[[Any], Any], check: Callable[[Any], Any], arounds: list[Resource[Any]]
) -> Callable[[Any], Any]:
    def call(job: Any) -> Any:
        running_job.set(job)
        if not arounds:
            return check(invoke(job))
        with open_resources(arounds):
            job.returned = check(invoke(job))
        return job.returned

    return call


def _async_call(
    invoke: Callable[[Any], Any], check: Callable[[Any], Any], arounds: list[Resource[Any]]
) -> Callable[[Any], Any]:
    def call(job: Any) -> Any:
        running_job.set(job)
        # A coroutine around that of the function would cost as much as a fifth of the call.
        return call_within(job) if arounds else invoke(job)

    async def call_within(job: Any) -> Any:
        async with aopen_resources(arounds):
            job.returned = check(await invoke(job))
        return job.returned

    return call


def task_handler(task: TaskDefinition, app: Registry) -> Handler:
    """Return the handler of a task. The ``around`` functions are those of its own app and of the one that runs it.

    Raises ``TypeError`` if its arguments cannot be stored.
    """
    function, load = task.function, task.signature.decode
    arounds = app.middleware(task)

    def invoke(job: Any) -> Any:
        args, kwargs = load(job.claim.payload, app.binding.codec)
        return function(*args, **kwargs)

    handler = Handler(function, _run_by(app, invoke), arounds, timeout=task.options.timeout)
    handler.modules = app.setup_modules()
    handler.task, handler.name = task, task.name
    if task.options.processes:
        handler.runs = "process"
    return handler


def _run_by(app: Registry, invoke: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return a function that notes which app runs the job, if that makes a difference, and calls ``invoke``."""

    def note_and_invoke(job: Any) -> Any:
        running_app.set(app)
        return invoke(job)

    return note_and_invoke


def _for_queue(handler: JobHandler, app: Registry) -> Handler:
    function = handler.function
    return Handler(
        function,
        _run_by(app, (lambda job: function(job.payload)) if handler.takes_payload else function),
        app.middleware(None),
        timeout=handler.timeout,
        codec=handler.codec,
        cancel_on_lost=handler.cancel_on_lost,
        accepts=handler.accepts,
    )


def label_of(function: Any) -> str:
    """Return the name of a function for messages."""
    inner = function.func if isinstance(function, functools.partial) else function
    return getattr(inner, "__qualname__", None) or type(inner).__qualname__


def _is_async(function: Any) -> bool:
    while isinstance(function, functools.partial):
        function = function.func
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


class QueueHandlers:
    """The handlers of one queue, and how the worker works on it."""

    def __init__(
        self,
        name: str,
        tasks: list[Handler],
        others: list[Handler],
        options: dict[str, Any],
        elsewhere: Sequence[Handler] = (),
    ) -> None:
        self.name = name
        self.all = [*tasks, *others]
        self.only = others[0] if len(self.all) == 1 and others and others[0].accepts is None else None
        """The handler of all jobs, whatever their names."""
        self.tasks: dict[str | None, Handler] = {one.task.name: one for one in tasks if one.task is not None}
        """The handlers of tasks, by their names."""
        # One that handles all jobs comes last.
        self._others = sorted(others, key=lambda handler: handler.accepts is None)
        self._elsewhere = {one.name: one for one in elsewhere}
        self.possible_places = {one.runs for one in (*self.all, *elsewhere)}
        """Where jobs of this queue may run."""
        self.concurrency: int = options.get("concurrency", DEFAULT_CONCURRENCY)
        self.visibility: int = options.get("visibility", DEFAULT_VISIBILITY * units.MICROSECONDS)
        self.min_priority: int | None = options.get("min_priority")
        self.first_options = first_options(options)
        self.queue_options = {name: options[name] for name in _CHANGEABLE if name in options}

    def find_other(self, name: str | None) -> Handler | None:
        """Return the handler of jobs with this name, which no task of this queue has, or ``None``.

        It may be a task that belongs to another queue, because jobs stay in their queue when their task moves.
        """
        handlers = (other for other in self._others if other.accepts is None or other.accepts(name))
        return next(handlers, self._elsewhere.get(name))


def find_handlers(registry: Registry, store: Store | None) -> list[QueueHandlers]:
    """Return the queues that a worker works on, with those of outboxes that deliver (X5).

    A queue that only ``app.queue`` names runs all tasks, so that it can be emptied after its tasks have moved. Raises
    ``TypeError`` if the arguments of a task cannot be stored.
    """
    app = registry.root
    tasks = [task_handler(task, app) for task in registry.tasks()]
    queues = []
    for name in registry.queues():
        of_queue = [handler for handler in tasks if handler.task is not None and handler.task.options.queue == name]
        others = [_for_queue(handler, app) for handler in registry.find_handlers(name)]
        queues.append(
            QueueHandlers(name, of_queue if of_queue or others else tasks, others, registry.queue_options(name), tasks)
        )
    known = registry.queues()
    for name, outbox in (store.session.outboxes if store is not None else {}).items():
        if name not in known:
            deliver = JobHandler(outbox.deliver, takes_payload=True, timeout=OUTBOX_TIMEOUT, codec=outbox.codec)
            queues.append(QueueHandlers(name, [], [_for_queue(deliver, app)], {}))
    return [queue for queue in queues if queue.all]
