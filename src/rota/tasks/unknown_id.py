"""The job ID that code gets where it may be working for a job that Rota cannot name.

That is the case in a micro-batch call, which serves many jobs, and in a thread that a task has started, which does not
inherit its context. With an ID of 0, every job would build the same idempotency key. Raising on every read would break
the tracing hooks that run in all threads and check `if job.id`. So the ID can be tested, but not used.

This relies on two details of CPython, which `tests/tasks/test_own_threads.py` checks on each supported version:

- It reads the value of an `int` subclass without calling any of its methods, as in `"%d" % value` and `json.dumps`.
  `UnknownJobId` is therefore no `int`, so that a use without a method here raises `TypeError` rather than getting 0.
- A frame's globals name its module. A library that is not recognized by them gets the error, never a silent 0.
"""

from __future__ import annotations

import functools
import inspect
import threading
from typing import Any

from rota.tasks import swallowed
from rota.tasks.workflows.definitions import UsageError

_LOGGING_MODULES = ("logging.", "loguru.", "structlog.")
_WEB_MODULES = (
    *("aiohttp.web_protocol.", "bottle.", "django.core.handlers.", "falcon.", "flask.", "litestar.", "pyramid."),
    *("quart.", "sanic.", "starlette.", "tornado.web."),
    *("cheroot.", "gunicorn.workers.gthread.", "http.server.", "uvicorn.protocols.", "waitress.", "wsgiref."),
    # These run the sync views of async servers. For a task, they would have passed on its context.
    *("anyio._backends.", "asgiref."),
)
_ADVICE = (
    "a task's own thread or a micro-batch call has no job ID: read the ID in the task and pass it on, or put a key in "
    "each item. To go on using 0, write `job.id or 0`"
)


def _as_zero(name: str) -> Any:
    def method(self: UnknownJobId, *args: Any) -> Any:
        if is_logging():
            return getattr(0, name)(*args)
        error = UsageError(_ADVICE)
        if name != "__repr__":  # Error trackers try that on every local variable.
            swallowed.record(error)  # A micro-batch may catch each item's errors, and must not then succeed.
        raise error

    return method


@functools.total_ordering
class UnknownJobId:
    """Is false, equals 0 and is logged as 0. Any other use raises."""

    __slots__ = ()

    def __bool__(self) -> bool:
        return False

    def __eq__(self, other: object) -> bool:
        return isinstance(other, UnknownJobId) or other == 0

    def __lt__(self, other: int) -> bool:
        return other > 0

    __hash__ = _as_zero("__hash__")


for _name in ("repr", "str", "format", "index", "int", "float", "neg", "abs", "reduce_ex"):
    setattr(UnknownJobId, f"__{_name}__", _as_zero(f"__{_name}__"))
for _name in ("add", "sub", "mul", "floordiv", "mod", "lshift", "rshift", "and", "or", "xor"):
    setattr(UnknownJobId, f"__{_name}__", _as_zero(f"__{_name}__"))
    setattr(UnknownJobId, f"__r{_name}__", _as_zero(f"__r{_name}__"))


def is_logging() -> bool:
    """Return whether the caller is in a log filter or formatter, which asks for the job in every thread."""
    return _is_called_from(_LOGGING_MODULES)


def may_be_task_thread() -> bool:
    """Return whether a task may have started the calling thread. Python does not record who did."""
    thread = threading.current_thread()
    if thread is threading.main_thread() or thread.name.startswith("rota-"):
        return False
    return not _is_called_from(_LOGGING_MODULES + _WEB_MODULES)


def _is_called_from(modules: tuple[str, ...]) -> bool:
    frame = inspect.currentframe()
    while frame is not None:
        if f"{frame.f_globals.get('__name__')}.".startswith(modules):
            return True
        frame = frame.f_back
    return False
