"""What an app defines. Its worker reads nothing else."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from importlib import import_module
from threading import get_ident
from types import CodeType
from typing import TYPE_CHECKING, Any, NamedTuple

from rota.core.codecs import Codec
from rota.core.redaction import masked
from rota.core.units import Duration
from rota.tasks.binding import Binding
from rota.tasks.resources import Resource
from rota.tasks.task import TaskDefinition

if TYPE_CHECKING:
    from rota.client._sync.queue import Queue
    from rota.client.options import JobSpec
    from rota.core.models import NewBatch, NewJob

# A queue with jobs cannot change these options.
_FIRST_OPTIONS = ("ordered", "partitions")

running_app: ContextVar[Registry | None] = ContextVar("rota_running_app", default=None)
"""The app whose worker runs the task, if it shares a library with other apps."""


class JobHandler(NamedTuple):
    """A function for all jobs of a queue that no task handles."""

    function: Callable[..., Any]
    takes_payload: bool = False
    """Whether it gets the payload, as for an outbox, or the job."""
    timeout: float | None = None
    codec: Codec | None = None
    cancel_on_lost: bool = True
    accepts: Callable[[str | None], bool] | None = None
    """Whether it handles jobs with this name. ``None``: all of them."""


class Declaration(NamedTuple):
    """A schedule that the code declares."""

    name: str
    when: str | Duration
    item: JobSpec[Any]
    options: dict[str, Any]
    module: str
    code: CodeType
    """Where it is declared. A module that is imported again has new code at the same place."""


class BatchJobs(NamedTuple):
    """What is stored of a batch."""

    queue: str
    first_options: dict[str, Any]
    """Those of the queue that its first job has to bring."""
    jobs: list[NewJob]
    batch: NewBatch


def first_options(options: dict[str, Any]) -> dict[str, Any]:
    """Return those options of a queue that its first job has to bring."""
    return {name: options[name] for name in _FIRST_OPTIONS if name in options}


class Registry:
    """The tasks, handlers, queues and resources of an app and of those that it includes."""

    def __init__(self, binding: Binding, modules: Iterable[str]) -> None:
        self._binding = binding
        self._modules = list(modules)
        self._parents: list[Registry] = []
        self._included: list[Registry] = []
        self._tasks: dict[str, TaskDefinition] = {}
        self._handlers: dict[str, list[JobHandler]] = {}
        self._options: dict[str, dict[str, Any]] = {}
        self._schedules: dict[str, Declaration] = {}
        self.resources: list[Resource[Any]] = []
        self.arounds: list[Resource[Any]] = []
        self.version = 0
        """Changes with each definition."""
        self._tested_in: list[int] = []
        """The thread that tests this app, once for each of its open blocks."""

    # -- The apps that include this one --------------------------------------------------------------------------------

    def roots(self) -> list[Registry]:
        """Return the registries of the apps whose workers run these tasks. Several apps may include a library."""
        if not self._parents:
            return [self]
        return list(dict.fromkeys(root for parent in self._parents for root in parent.roots()))

    @property
    def root(self) -> Registry:
        """The registry of the app to which these tasks belong here. In a task, that is the app that runs it.

        Raises ``RuntimeError`` if it is one of several apps with different stores.
        """
        registry = self
        while registry._parents:
            if len(registry._parents) > 1:
                return registry._choose_root()
            (registry,) = registry._parents
        return registry

    def _choose_root(self) -> Registry:
        roots = self.roots()
        chosen = running_app.get()
        if chosen in roots:
            return chosen
        # The store of a test replaces that of one app.
        first, *others = [root for root in roots if root._tested_in] or roots
        if all(first._binding.has_same_store(other._binding) for other in others):
            return first
        shown = " and ".join(f"{root._modules_of_tasks()} ({masked(root._binding.address[0])})" for root in roots)
        raise RuntimeError(
            f"the tasks of {self._modules_of_tasks()} are included by apps with different stores, those of {shown}: "
            "choose one with app.enqueue_many([task.item(…)]), or give them the same store"
        )

    def _modules_of_tasks(self) -> str:
        """Return where the own tasks of this app are defined, because an app has no name."""
        return ", ".join(dict.fromkeys(task.function.__module__ for task in self._tasks.values())) or "no module"

    @property
    def binding(self) -> Binding:
        """The store."""
        return self.root._binding

    @binding.setter
    def binding(self, binding: Binding) -> None:
        self.root._binding = binding

    @contextmanager
    def tested_here(self) -> Generator[None]:
        """Note that this thread replaces the store for a test. Raises ``RuntimeError`` if another thread does so."""
        tested_in = self._tested_in
        # First, because another thread may do the same now.
        tested_in.append(get_ident())
        try:
            if tested_in[0] != get_ident():
                raise RuntimeError(
                    "another thread is in `with app.testing()`, which replaces the store of this app for all threads: "
                    "run such tests one after another, or in processes, as `pytest -n` does"
                )
            yield
        finally:
            tested_in.remove(get_ident())

    def all_resources(self) -> list[Resource[Any]]:
        """Return what a worker opens when it starts."""
        return [resource for registry in self.all() for resource in registry.resources]

    def modules_of_resources(self) -> list[str]:
        """Return the modules that a process has to import, so that a task finds all resources there."""
        resources = (one for registry in self.root.all() for one in (*registry.resources, *registry.arounds))
        return list(dict.fromkeys(resource.__module__ for resource in resources))

    def shares_library(self) -> bool:
        """Return whether other apps include a library of this one."""
        return any(len(registry.roots()) > 1 for registry in self.all())

    def import_modules(self) -> None:
        """Import the modules with more tasks."""
        for registry in self.all():
            for module in registry._modules:
                import_module(module)

    def include(self, other: Registry) -> None:
        """Add the definitions of another app."""
        if any(included in root.all() for root in self.roots() for included in other.all()):
            raise ValueError("an app cannot include itself, or another app twice")
        for task in other.tasks():
            self._check_name(task)
        other._parents.append(self)
        self._included.append(other)
        self._note_change()

    def all(self) -> Iterator[Registry]:
        """Yield this registry and those that it includes."""
        yield self
        for registry in self._included:
            yield from registry.all()

    # -- Definitions ---------------------------------------------------------------------------------------------------

    def add_task(self, task: TaskDefinition) -> None:
        """Add a task. Raises ``ValueError`` if another function has its name."""
        self._check_name(task)
        self._tasks[task.name] = task
        self._note_change()

    def add_handler(self, queue: str, handler: JobHandler) -> None:
        """Add a handler of a queue. Raises ``ValueError`` if another one handles all its jobs."""
        for other in [one for root in self.roots() for one in root.find_handlers(queue)]:
            if handler.accepts is other.accepts is None and _place(other.function) != _place(handler.function):
                raise ValueError(
                    f"queue {queue!r} has the handler {other.function!r} already, got {handler.function!r}: one "
                    "function handles all jobs of a queue that are not calls of tasks"
                )
        others = [
            other for other in self._handlers.get(queue, []) if _place(other.function) != _place(handler.function)
        ]
        self._handlers[queue] = [*others, handler]
        self._note_change()

    def add_around(self, resource: Resource[Any]) -> Resource[Any]:
        """Add a function that runs around each job, and return it."""
        self.arounds.append(resource)
        self._note_change()
        return resource

    def set_options(self, queue: str, options: dict[str, Any]) -> None:
        """Set options of a queue."""
        self._options[queue] = self._options.get(queue, {}) | options
        self._note_change()

    def _note_change(self) -> None:
        for root in self.roots():
            root.version += 1

    def add_schedule(self, new: Declaration) -> None:
        """Add a schedule. Raises ``ValueError`` if another one has its name."""
        for other in [one for root in self.roots() for one in root.schedules()]:
            is_same = (other.when, other.item, other.options) == (new.when, new.item, new.options)
            is_newer = other.code is not new.code and _place_of(other) == _place_of(new)
            if other.name == new.name and not is_same and not is_newer:
                raise ValueError(
                    f"two schedules are named {new.name!r}, {other.when!r} and {new.when!r}: give one of them another "
                    "name with app.schedule(…, name=…)"
                )
        self._schedules[new.name] = new
        self._note_change()

    def _check_name(self, task: TaskDefinition) -> None:
        for root in self.roots():
            other = root.find(task.name)
            # The same place again is a reloaded module, or a notebook cell that was run twice.
            if other is None or (other.place == task.place and not task.is_repeated(other)):
                continue
            places = f"{other.place} and {task.place}"
            if other.place == task.place:
                places = f"because {task.place} is defined in a loop or a function that ran twice"
            raise ValueError(
                f"two tasks are named {task.name!r}, {places}: give one of them another name with @app.task(name=…)"
            )

    def find(self, name: str | None) -> TaskDefinition | None:
        """Return the task with this name."""
        for registry in self.all():
            if name in registry._tasks:
                return registry._tasks[name]
        return None

    def tasks(self) -> list[TaskDefinition]:
        """Return all tasks."""
        return [task for registry in self.all() for task in registry._tasks.values()]

    def schedules(self) -> list[Declaration]:
        """Return all schedules."""
        return [schedule for registry in self.all() for schedule in registry._schedules.values()]

    def queue_for(self, item: JobSpec[Any]) -> Queue:
        """Return the queue of an item. That of its task brings the options of the line."""
        task = self.root.find(item.name)
        if task is not None and item.queue == task.policy.queue:
            return task.handle(self.root)
        return self.binding.queue(item.queue or "default")

    def make_batch(self, items: Iterable[JobSpec[Any]], then: JobSpec[Any]) -> BatchJobs:
        """Return the jobs of a batch and its callback. Raises ``ValueError`` if they are not in one queue."""
        from rota.client.options import JobSpec

        jobs: list[NewJob] = []
        queues: dict[str, None] = {}
        for item in items:
            if not isinstance(item, JobSpec):
                raise TypeError(f"enqueue_batch takes items, as task.item(…) returns them, got {item!r:.80}")
            queue = self.queue_for(item)
            queues[queue.name] = None
            jobs.append(queue.context.new_job(item))
        if len(queues) > 1:
            raise ValueError(
                f"the jobs of a batch are in one queue, got items for {' and '.join(map(repr, queues))}: give their "
                "tasks the same queue=, or enqueue the next batch in the callback"
            )
        if not isinstance(then, JobSpec):
            raise TypeError(f"then must be an item, as task.item(…) returns it, got {then!r:.80}")
        batch = self.queue_for(then).context.new_batch(then)
        name = next(iter(queues), batch.queue)
        return BatchJobs(name, self.first_options(name), jobs, batch)

    def find_handlers(self, queue: str) -> list[JobHandler]:
        """Return the handlers of a queue that are not tasks."""
        return [handler for registry in self.all() for handler in registry._handlers.get(queue, [])]

    def queue_options(self, queue: str) -> dict[str, Any]:
        """Return the options of a queue that ``app.queue`` has set."""
        return next((registry._options[queue] for registry in self.root.all() if queue in registry._options), {})

    def first_options(self, queue: str) -> dict[str, Any]:
        """Return the options that the first job has to bring, because a queue with jobs cannot change them."""
        return first_options(self.queue_options(queue))

    def limits(self) -> set[str]:
        """Return the names of the limits that the queues share."""
        return {name for queue in self.queues() for name in self.queue_options(queue).get("limits", ())}

    def queues(self) -> list[str]:
        """Return the names of all queues, in the order in which they were first named."""
        found = [
            name
            for registry in self.all()
            for name in (
                *(task.policy.queue for task in registry._tasks.values()),
                *registry._handlers,
                *registry._options,
            )
        ]
        return list(dict.fromkeys(found))


def _place_of(schedule: Declaration) -> tuple[str, str]:
    return schedule.module, schedule.code.co_qualname


def _place(function: Any) -> tuple[Any, Any]:
    name = getattr(function, "__qualname__", None)
    # Two functions in the same function or test have the same name, but are not the same one.
    return getattr(function, "__module__", None), function if name is None or "<" in name else name
