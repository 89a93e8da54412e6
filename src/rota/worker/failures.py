"""How the errors of handlers are described."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import inspect
import os
import sys
import traceback
from types import TracebackType
from typing import Any

from rota.client.awaited import Awaited
from rota.core import tracebacks
from rota.tasks import outcomes
from rota.tasks.outcomes import Fail, Retry, Snooze

# A longer text loses its middle, because its first lines say where the error is and its last lines say what it is.
_HEAD, _TAIL = 16_000, 40_000
# Files in the folders of these modules call handlers. Their frames are left out of tracebacks.
_MODULES = __file__, outcomes.__file__, asyncio.__file__, concurrent.futures.__file__
_CALLERS = *(os.path.dirname(file) + os.sep for file in _MODULES), contextlib.__file__


class CannotRun(RuntimeError):
    """No process can be started for the handler, so every job would fail.

    The worker releases the job and stops, and ``run`` raises this error.
    """


class ProcessError(Exception):
    """A handler failed in another process. The text becomes the error of the job.

    ``summary`` describes the failure in the log, where no text of the handler may appear. ``type_name`` is the type of
    the exception for traces, with its module. ``is_final``: another attempt is not worth it.
    """

    def __init__(self, text: str, summary: str, type_name: str | None = None, is_final: bool = False) -> None:
        super().__init__(text)
        self.summary = summary
        self.type_name = type_name or type(self).__name__
        self.is_final = is_final


def check_return_value(label: str, value: Any) -> Any:
    """Return what a handler returned.

    Raises ``TypeError`` for a value that shows that the work was not done, such as a coroutine that nobody awaits,
    because an ack would lose the job.
    """
    if value is None:
        return None
    if inspect.iscoroutine(value):
        value.close()
        raise TypeError(
            f"{label} returned a coroutine: write it and its decorators with async def, and await what they call"
        )
    if isinstance(value, Retry | Fail | Snooze):
        raise TypeError(f"{label} returned {type(value).__name__}(…): raise it")
    if inspect.isgenerator(value) or inspect.isasyncgen(value):
        raise TypeError(f"{label} returned a generator, so its body never ran: return instead of yielding")
    if isinstance(value, map | filter):
        raise TypeError(f"{label} returned a {type(value).__name__}, which has called nothing yet: return a list of it")
    if inspect.isawaitable(value) and not isinstance(value, asyncio.Future | Awaited):
        raise TypeError(
            f"{label} returned a {type(value).__name__} that is not awaited: write it with async def, and await what "
            "it calls"
        )
    return value


def advise_on_unknown_name() -> str:
    """Return what to do if this worker has no task with the name of a job."""
    main = sys.modules["__main__"]
    file = getattr(main, "__file__", None)
    for name, module in list(sys.modules.items()):
        if file and module is not main and getattr(module, "__file__", None) == file:
            return (
                f"{name} was imported twice, also as __main__, and each time with an app of its own: start the worker "
                f"with `rota run {name}`, or call app.run() in another file"
            )
    return (
        "this worker has no task with this name: start it again if the task is new, or name its module in "
        "App(modules=…)"
    )


def only_error(error: BaseException) -> BaseException:
    """Return the exception in a group of one, as ``asyncio.TaskGroup`` raises it, or else the error itself."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        (error,) = error.exceptions
    return error


def first_frame(error: BaseException) -> TracebackType | None:
    """Return the traceback of an error without the frames that call handlers."""
    first = error.__traceback__
    while first is not None and first.tb_frame.f_code.co_filename.startswith(_CALLERS):
        first = first.tb_next
    return first


def error_text(error: BaseException) -> str:
    """Return the traceback from the handler on. It never raises, because an error must not prevent its settlement."""
    try:
        text = "".join(traceback.format_exception(type(error), error, first_frame(error))).rstrip()
    except Exception:
        text = tracebacks.clean_error(error) or type(error).__name__
    if len(text) > _HEAD + _TAIL:
        text = f"{text[:_HEAD]}\n[… {len(text) - _HEAD - _TAIL} characters left out …]\n{text[-_TAIL:]}"
    return text


def cause_text(error: BaseException) -> str | None:
    """Return the traceback of the exception from which an error was raised."""
    return None if error.__cause__ is None else error_text(error.__cause__)


def qualified_name(kind: type[BaseException]) -> str:
    """Return the name of an exception type with its module, as traces have it."""
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
