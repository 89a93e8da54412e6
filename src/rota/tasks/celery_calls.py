"""Celery's ways to call a task, so that an application's call sites and tests survive a migration."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Generic, Literal, ParamSpec, TypeVar, cast

from rota.core.units import Duration, Instant
from rota.tasks import hints
from rota.tasks.registry import Registry
from rota.tasks.result import Result

P = ParamSpec("P")
R = TypeVar("R", covariant=True)

_FOREVER = timedelta(days=365)


class DelayedResult(Result[R]):
    """The `Result` that `delay` and `apply_async` return. Its `get` also takes Celery's `timeout`."""

    __slots__ = ()

    def get(self, wait: Duration | None = None, *, timeout: Duration | None = None) -> R:
        """Like `Result.get`, but wait indefinitely unless `wait` or `timeout` gives a number of seconds."""
        limit = timeout if wait is None else wait
        return super().get(_FOREVER if limit is None else limit)


@dataclass(frozen=True)
class FinishedResult(Generic[R]):
    """The outcome of `Task.apply`.

    Attributes:
        id: The job ID that the task saw. The job is not in the app's store.
        state: `"SUCCESS"` or `"FAILURE"`.
        result: The task's return value, or its exception.
    """

    id: int
    state: Literal["SUCCESS", "FAILURE"]
    result: Any

    @property
    def status(self) -> str:
        """The same as `state`."""
        return self.state

    def get(self, timeout: Duration | None = None, propagate: bool = True) -> R:
        """Return the task's return value, or raise its exception.

        Args:
            timeout: Ignored, because the job has finished.
            propagate: Pass False to have the exception returned instead.

        Returns:
            The return value.
        """
        if propagate and self.failed():
            raise self.result
        return cast(R, self.result)

    def ready(self) -> bool:
        """Return True, because the job has finished."""
        return True

    def successful(self) -> bool:
        """Return whether the task returned."""
        return self.state == "SUCCESS"

    def failed(self) -> bool:
        """Return whether the task's last attempt raised."""
        return self.state == "FAILURE"


class CeleryCalls(Generic[P, R]):
    """The `delay`, `apply_async` and `apply` methods of a task."""

    _registry: Registry

    def using(self, *args: Any, **options: Any) -> Any:
        """Set job options. `Enqueuer` implements this."""
        raise NotImplementedError

    def delay(self, /, *args: P.args, **kwargs: P.kwargs) -> DelayedResult[R]:
        """Celery's name for `enqueue`. As in Celery, it calls `apply_async`, so a mock of that method sees it."""
        return self.apply_async(args, kwargs)

    def apply_async(
        self,
        args: Iterable[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        *,
        countdown: Duration | None = None,
        eta: Instant | None = None,
        queue: str | None = None,
        headers: Mapping[str, str] | None = None,
        **unsupported: None,
    ) -> DelayedResult[R]:
        """Celery's spelling of `using(...).enqueue(...)`.

        Args:
            args: The task's positional arguments.
            kwargs: The task's keyword arguments.
            countdown: Seconds until the job becomes ready. It takes precedence over `eta`.
            eta: When the job becomes ready, as an aware datetime.
            queue: Routes the job to another queue.
            headers: String metadata to store with the job.
            **unsupported: Rejected unless None, because they would mean something else here.

        Returns:
            A handle for the job.

        Raises:
            TypeError: For an unsupported option, with its equivalent. See also `enqueue`.
        """
        args, kwargs = _check_call("apply_async()", args, kwargs, unsupported, ("countdown", "eta", "queue", "headers"))
        timing: dict[str, Any] = {"delay": countdown} if countdown else {"run_at": eta}
        result = self.using(queue=queue, headers=headers, **timing).enqueue(*args, **kwargs)
        result.__class__ = DelayedResult
        return cast(DelayedResult[R], result)

    def apply(
        self,
        args: Iterable[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        *,
        headers: Mapping[str, str] | None = None,
        throw: bool = False,
        **unsupported: None,
    ) -> FinishedResult[R]:
        """Run the task in this thread as a worker would, with serialization, middleware, hooks and `current_job`.

        Retries run immediately. The job never reaches the app's store, but jobs that the task enqueues do.

        Args:
            args: The task's positional arguments.
            kwargs: The task's keyword arguments.
            headers: String metadata for the job.
            throw: Raise the first exception, instead of retrying and returning the last one in the result.
            **unsupported: Rejected unless None.

        Returns:
            The outcome.

        Raises:
            TypeError: If an option is unsupported, or the arguments are invalid.
            RuntimeError: If the task snoozes or waits, and so cannot finish in this call.
        """
        args, kwargs = _check_call("apply()", args, kwargs, unsupported, ("headers", "throw"))
        spec = self.using(headers=headers).item(*args, **kwargs)
        return cast(FinishedResult[R], self._registry.root.apply(spec, throw))


def _check_call(
    method: str, args: Any, kwargs: Any, others: Mapping[str, object], options: Iterable[str]
) -> tuple[Iterable[Any], Mapping[str, Any]]:
    given = [name for name, value in others.items() if value is not None]
    hints.check_options(method, given, ("args", "kwargs", *options), hints.CALL_OPTIONS)
    if not isinstance(args, list | tuple | None):
        raise TypeError(f"{method} takes args as a list or tuple, got a {type(args).__name__}: write args=[value]")
    if not isinstance(kwargs, Mapping | None):
        raise TypeError(f"{method} takes kwargs as a dict, got a {type(kwargs).__name__}: write kwargs={{name: value}}")
    return args or (), kwargs or {}
