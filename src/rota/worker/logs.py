"""Log events of the worker. Their names and fields are stable, and no payload is among them."""

from __future__ import annotations

import asyncio
import logging
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from rota._legacy.codecs import find_refused
name_of = lambda kind: kind.__name__
from rota.worker.failures import ProcessError, first_frame

if TYPE_CHECKING:
    from rota.worker.queues import Delivery

logger = logging.getLogger("rota.worker")

DEBUG, INFO, WARNING, ERROR = logging.DEBUG, logging.INFO, logging.WARNING, logging.ERROR


def log(level: int, event: str, failure: BaseException | None = None, /, **fields: Any) -> None:
    """Log ``event field=value …`` and the traceback of a failure. An exception as a value stands for its text.

    The record has ``event`` and the fields as attributes, too.
    """
    if logger.isEnabledFor(level):
        _log(level, event, failure, fields)


@contextmanager
def harmless() -> Iterator[None]:
    """Print what is raised in a block that logs, because the outcomes of jobs do not depend on the log.

    The handlers and filters of the program may fail, and the process may have no memory or no files left. They may also
    raise ``SystemExit``, which would end a thread or a task of the worker and not the program.
    """
    try:
        yield
    except BaseException as error:
        # Only in the main thread outside of an event loop, it can be a Ctrl-C that is meant for the program.
        is_main = threading.current_thread() is threading.main_thread() and asyncio._get_running_loop() is None
        if is_main and not isinstance(error, Exception):
            raise
        with suppress(Exception):
            traceback.print_exc()


@harmless()
def _log(level: int, event: str, failure: BaseException | None, fields: dict[str, Any]) -> None:
    fields = {
        name: f"{type(value).__name__}: {value}" if isinstance(value, BaseException) else value
        for name, value in fields.items()
    }
    shown = " ".join(f"{name}={_short(value)}" for name, value in fields.items() if value is not None)
    if isinstance(failure, ProcessError):
        # Its text is the traceback of the other process.
        logger.log(level, "%s %s\n%s", event, shown, failure, extra={"event": event, **fields})
        return
    info = None if failure is None else (type(failure), failure, first_frame(failure))
    logger.log(level, "%s %s", event, shown, extra={"event": event, **fields}, exc_info=info)


def as_text(instant: float | None) -> str | None:
    """Return an instant as the text of ISO 8601, in UTC."""
    if instant is None:
        return None
    try:
        return datetime.fromtimestamp(instant, UTC).isoformat(timespec="seconds")
    except (OverflowError, OSError, ValueError):
        # The calendar of Python ends with the year 9999.
        return f"{instant:.0f} s after 1970"


def job_fields(delivery: Delivery) -> dict[str, Any]:
    """Return the fields that identify a job."""
    claim = delivery.claim
    return {
        "queue": delivery.queue.name,
        "job_id": claim.id,
        "job_name": claim.name,
        "group": claim.group,
        "attempts": claim.attempts,
    }


def log_dropped_result(delivery: Delivery, error: str, kind: str) -> None:
    """Log that the result of a job cannot be stored. The work is done and must not be done again."""
    task = delivery.handler.task
    if task is not None and not task.keep_done:
        # The task keeps no result, and may return anything.
        return
    advice = "annotate the task with what it returns, or return JSON; in a test, app.drain() raises the full error"
    log(WARNING, "result_dropped", error=error, returned=kind, **job_fields(delivery), see=advice)


def describe_type(value: Any) -> str:
    """Return the type of a value, and of its first part that JSON does not have. The log has no part of the value."""
    kinds = [name_of(type(value))]
    # This also calls ``__repr__`` of the program, which may fail.
    with suppress(Exception):
        refused = find_refused(value)
        if refused is not None and refused.type not in (None, type(value)):
            kinds.append(name_of(refused.type))
    return " with a ".join(kinds)


def error_type(error: BaseException) -> str:
    """Return the type of the error of a payload, because its text may contain a part of the payload."""
    return type(error if error.__cause__ is None else error.__cause__).__name__


def _short(value: Any) -> str:
    # Names and errors come from elsewhere, and none of them may look like another line of the log.
    text = value if isinstance(value, str) and value.isprintable() and " " not in value else repr(value)
    return text if len(text) <= 200 else text[:200] + "…"
