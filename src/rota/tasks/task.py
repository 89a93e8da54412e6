"""``Task``: a function that can be enqueued."""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from types import FunctionType
from typing import TYPE_CHECKING, Any, Generic, Literal, NamedTuple, ParamSpec, Protocol, TypeVar, overload

from rota.client import options as arguments
from rota.core import units, validation
from rota.core.rules import DEFAULT_JOB_OPTIONS
from rota.core.units import Duration, Instant
from rota.tasks.enqueueing import enqueue
from rota.tasks.result import Result

if TYPE_CHECKING:
    from rota.client._async.queue import AsyncQueue
    from rota.client._sync.queue import Queue
    from rota.client.options import JobSpec
    from rota.tasks.arguments import Parameters
    from rota.tasks.registry import Registry

P = ParamSpec("P")
R = TypeVar("R", covariant=True)
"""The result of the job; for an async function the awaited value."""
C = TypeVar("C", covariant=True)
"""The return value of a direct call; for an async function a coroutine."""
Errors = type[BaseException] | tuple[type[BaseException], ...]

_KEEP_RESULT = 3600
_GENERATORS, COROUTINE = 0x20 | 0x200, 0x80


class Policy(NamedTuple):
    """How the jobs of a task run. It belongs to the task, so that all producers agree."""

    queue: str = "default"
    max_attempts: int | None = 3
    backoff: Duration = 5
    timeout: float | None = None
    priority: int = 0
    keep_done: Duration | None = None
    retry_on: Errors = Exception
    fail_on: Errors = ()
    processes: bool = False

    def is_final(self, error: BaseException) -> bool:
        """Return whether another attempt is not worth it after this error."""
        return isinstance(error, self.fail_on) or (
            isinstance(error, Exception) and not isinstance(error, self.retry_on)
        )


def make_policy(*, timeout: Duration | None = None, **options: Any) -> Policy:
    """Return a policy. Raises ``TypeError`` or ``ValueError`` for a value that is not accepted."""
    seconds = None if timeout is None else units.seconds(units.positive(timeout, "timeout"))
    if unknown := options.keys() - {*Policy._fields}:
        raise TypeError(f"a task has no option {min(unknown)!r}, only: name, {', '.join(Policy._fields)}")
    policy = Policy(timeout=seconds, **options)
    validation.name(policy.queue, "queue")
    arguments.job_options(
        DEFAULT_JOB_OPTIONS, max_attempts=policy.max_attempts, backoff=policy.backoff, keep_done=policy.keep_done
    )
    units.priority(policy.priority)
    for name in ("retry_on", "fail_on"):
        errors = getattr(policy, name)
        for error in errors if isinstance(errors, tuple) else (errors,):
            if not isinstance(error, type) or not issubclass(error, BaseException):
                raise TypeError(f"{name} must be an exception type or a tuple of them, got {error!r}")
    return policy


class TaskDefinition:
    """The function, name and policy of a task."""

    def __init__(self, registry: Registry, function: Any, name: str | None, policy: Policy) -> None:
        flags = getattr(getattr(function, "__code__", None), "co_flags", None)
        if flags is None or flags & _GENERATORS:
            raise TypeError(f"a task must be a plain or an async function that returns, got {function!r}")
        if name is None and function.__name__ == "<lambda>":
            raise TypeError("a lambda has no name that could be stored: write a function with def, or pass name=")
        if policy.processes and (flags & COROUTINE or "<" in function.__qualname__):
            raise TypeError(
                f"{function.__qualname__} runs in another process, which has to import it: define it with def, at the "
                "top level of a module"
            )
        self.registry = registry
        self.function: Callable[..., Any] = function
        self.name = validation.name(function.__name__ if name is None else name, "name")
        self.policy = policy
        self.is_async = bool(flags & COROUTINE)
        self.place = _place(function)
        """Where the function is defined."""
        self.task: Task[Any, Any, Any] = (AsyncTask if self.is_async else Task)(self)
        self._parameters: Parameters | None = None
        self._handle: Queue | None = None
        self._async_handle: AsyncQueue | None = None

    @property
    def parameters(self) -> Parameters:
        """The parameters and the result. They are read when they are first used, because that takes a while."""
        if self._parameters is None:
            from rota.tasks.arguments import Parameters

            self._parameters = Parameters(self.name, self.function)
        return self._parameters

    @property
    def keep_done(self) -> Duration:
        """How long its results are kept. By default, that is an hour if it is annotated to return a value."""
        if self.policy.keep_done is None:
            return _KEEP_RESULT if self.parameters.returns_value else 0
        return self.policy.keep_done

    # -- Enqueue -------------------------------------------------------------------------------------------------------

    def handle(self, app: Registry) -> Queue:
        """Return the queue in the store of an app, with the policy as defaults."""
        store = app.binding.store
        if self._handle is None or self._handle.context.session is not store.session:
            self._handle = store.queue(self.policy.queue, **self._options(app))
        return self._handle

    async def async_handle(self, app: Registry) -> AsyncQueue:
        """Return the queue for async calls."""
        binding = app.binding
        if binding.opened is None:
            await binding.open()
        if self._async_handle is None or self._async_handle.context.session is not binding.store.session:
            self._async_handle = binding.store.as_async().queue(self.policy.queue, **self._options(app))
        return self._async_handle

    def _options(self, app: Registry) -> dict[str, Any]:
        policy = self.policy
        return {
            "max_attempts": policy.max_attempts,
            "backoff": policy.backoff,
            "keep_done": self.keep_done,
            **app.first_options(policy.queue),
        }

    def is_repeated(self, other: TaskDefinition) -> bool:
        """Return whether both functions come from one ``def`` in a loop or a factory.

        A reloaded module and a notebook cell that is run again were compiled again.
        """
        functions, others = _functions(self.function), _functions(other.function)
        return len(functions) == len(others) and all(
            one is not two and one.__code__ is two.__code__ for one, two in zip(functions, others, strict=True)
        )


def _place(function: Any) -> str:
    """Return where a function is defined, and where the functions are that it has from its decorator.

    A decorator without ``functools.wraps`` defines all its functions in the same place, and they are not the same task.
    """
    return " of ".join(dict.fromkeys(f"{one.__module__}.{one.__qualname__}" for one in _functions(function)))


def _functions(function: Any) -> list[Any]:
    """Return a function and those that it has from its decorator."""
    functions = [function]
    for one in functions:
        for cell in one.__closure__ or ():
            # A local function that calls itself is not in its cell yet.
            with suppress(ValueError):
                if isinstance(cell.cell_contents, FunctionType) and cell.cell_contents not in functions:
                    functions.append(cell.cell_contents)
    return functions


def _copy(plain: Any) -> Any:
    """Return a copy of a JSON value. The caller may change a list that is in an item before the item is stored."""
    if isinstance(plain, dict):
        return {name: _copy(value) for name, value in plain.items()}
    return [_copy(value) for value in plain] if isinstance(plain, list) else plain


class Enqueuer(Generic[P, R]):
    """A task with options, as ``using`` returns it.

    It has no ``__call__``, so that ``task.using(delay=60)(42)`` is an error and not a direct call.
    """

    def __init__(self, definition: TaskDefinition, options: dict[str, Any]) -> None:
        self._definition = definition
        self._options = options

    @property
    def name(self) -> str:
        """The name that is stored with each job."""
        return self._definition.name

    def using(
        self,
        *,
        group: str | None = None,
        delay: Duration | None = None,
        run_at: Instant | None = None,
        priority: int | None = None,
        expires: Duration | None = None,
        unique_key: str | None = None,
        unique_for: Duration | None = None,
        on_conflict: Literal["return", "replace", "raise"] | None = None,
        headers: Mapping[str, str] | None = None,
        tx: object = None,
    ) -> Enqueuer[P, R]:
        """Return the task with options for the jobs that are enqueued through the returned object.

        They are those of ``queue.enqueue``. With ``tx=`` the job is stored if and when that transaction commits.
        """
        given = {
            "group": group,
            "delay": delay,
            "run_at": run_at,
            "priority": priority,
            "expires": expires,
            "unique_key": unique_key,
            "unique_for": unique_for,
            "on_conflict": on_conflict,
            "headers": headers,
            "tx": tx,
        }
        return Enqueuer(
            self._definition, self._options | {name: value for name, value in given.items() if value is not None}
        )

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Result[R]:
        """Store a job that calls the function with these arguments.

        Raises ``TypeError`` for arguments that do not fit the function or cannot be stored. Contract: P5, P6.
        """
        definition = self._definition
        app = definition.registry.root
        stored = enqueue(definition.handle(app), definition.parameters.dump(args, kwargs), **self._options)
        return Result(app, definition.policy.queue, definition, stored)

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Result[R]:
        """Do what ``enqueue`` does, without blocking the event loop."""
        definition = self._definition
        app = definition.registry.root
        payload, queue = definition.parameters.dump(args, kwargs), await definition.async_handle(app)
        from rota.tasks.enqueueing_async import enqueue

        stored = await enqueue(queue, payload, **self._options)
        return Result(app, definition.policy.queue, definition, stored)

    def item(self, /, *args: P.args, **kwargs: P.kwargs) -> JobSpec[R]:
        """Return the job that ``enqueue`` would store, for ``app.enqueue_many`` and for comparisons in tests."""
        from rota.client.options import JobSpec

        for option in ("tx", "on_conflict"):
            if option in self._options:
                raise TypeError(f"an item cannot have {option}=, which belongs to the call that enqueues it")
        definition = self._definition
        return JobSpec(
            _copy(definition.parameters.dump(args, kwargs)),
            queue=definition.policy.queue,
            max_attempts=definition.policy.max_attempts or math.inf,
            backoff=definition.policy.backoff,
            keep_done=definition.keep_done,
            **self._options,
        )

    def get_result(self, id: int) -> Result[R]:
        """Return the result of a job that was enqueued earlier, for example in another request. Does no I/O."""
        job_id = units.integer(id, "id")
        return Result(self._definition.registry.root, self._definition.policy.queue, self._definition, job_id)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name} of queue {self._definition.policy.queue!r}>"


class Task(Enqueuer[P, R], Generic[P, R, C]):
    """A function that can be enqueued. A direct call runs the function at once, in the caller's process."""

    def __init__(self, definition: TaskDefinition) -> None:
        super().__init__(definition, {"name": definition.name, "priority": definition.policy.priority})
        function = definition.function
        self.__wrapped__ = function
        self.__module__, self.__doc__ = function.__module__, function.__doc__
        self.__name__, self.__qualname__ = function.__name__, function.__qualname__

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> C:
        value: C = self._definition.function(*args, **kwargs)
        return value

    def __reduce__(self) -> str:
        # As a function, it is found by its name in its module, also by another process.
        return self.__qualname__


class AsyncTask(Task[P, R, Coroutine[Any, Any, R]]):
    """The task of an ``async def``.

    Other libraries look at ``__call__`` to find out whether they have to await a call. Starlette's ``BackgroundTask``
    would otherwise call it in a thread and forget the coroutine.
    """

    async def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        value: R = await self._definition.function(*args, **kwargs)
        return value


class TaskDecorator(Protocol):
    """The return type of ``app.task(…)`` with options."""

    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R, Coroutine[Any, Any, R]]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> Task[P, R, R]: ...
