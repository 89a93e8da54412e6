"""Finds the `Retry`, `Snooze` and `Fail` requests that a task has swallowed, as with `except Exception`.

Rota never sees an exception that a task catches, so each request records itself when it is created. Once the task has
returned, a request with a traceback must have been raised and caught. Deriving requests from `BaseException` would be
simpler, but they would then skip the application's `except Exception: rollback(); raise`.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from contextvars import ContextVar
from types import FrameType
from typing import Any, NamedTuple, Protocol, Self, cast

from rota.client.running_job import running_job
from rota.utils.event_loops import running_task

MAX_RECORDS = 100
_RETRY_LIBRARIES = frozenset({"backoff", "opnieuw", "retry", "retrying", "stamina", "tenacity"})


class Request(Exception):
    """The base class of `Retry`, `Snooze` and `Fail`."""

    def __new__(cls, *args: Any, **kwargs: Any) -> Self:
        # Not in `__init__`, which a subclass may bypass.
        request = super().__new__(cls, *args)
        # Rota's own subclasses, such as `StepFailed`, are there to be caught.
        if Request in cls.__bases__ or _package(cls.__module__) != "rota":
            record(request)
        return request


class Record(NamedTuple):
    """A request that a function has created."""

    request: Request
    waiters: list[tuple[FrameType, int]]
    """Where the function's coroutines were waiting at the time, as frames and offsets."""


class Watched(Protocol):
    """A running job, or a `Watch`."""

    requests: list[Record] | None
    """None unless the function is running."""
    asyncio_task: Any
    """The asyncio task that is running the function, if it is async."""


class Watch:
    """Encloses a step or a micro-batch call, whose requests are its own rather than those of a job around it."""

    def __init__(self) -> None:
        self.job = running_job.get()
        self.requests: list[Record] | None = []
        self.asyncio_task = running_task()

    def __enter__(self) -> Self:
        self._token = _watch.set(self)
        return self

    def __exit__(self, *error: object) -> None:
        self.requests = self.asyncio_task = None
        with suppress(ValueError):  # An abandoned coroutine is closed outside its context.
            _watch.reset(self._token)


_watch: ContextVar[Watch | None] = ContextVar("rota_request_watch", default=None)


def watched_function() -> Watched | None:
    """Return the innermost step, micro-batch call or job that the caller is in."""
    job, watch = running_job.get(), _watch.get()
    # `drain` and eager mode can run another job inside a step.
    return watch if watch is not None and watch.job is job else cast("Watched | None", job)


def record(request: Request) -> None:
    """Remember a request until the running function returns."""
    if (watched := watched_function()) is None or (records := watched.requests) is None:
        return
    if len(records) >= MAX_RECORDS:
        # A loop may catch millions, each of which keeps its frames alive. Those caught in one place are alike.
        older = records[:MAX_RECORDS]
        kept = {_place(each.request): each for each in older}
        records[:MAX_RECORDS] = kept.values()
    records.append(Record(request, list(_waiters(watched))))


def forget(request: Request) -> None:
    """Let the running function catch a request in any way."""
    if (watched := watched_function()) is not None and (records := watched.requests):
        for each in records.copy():
            if each.request is request:
                with suppress(ValueError):
                    records.remove(each)


def take(watched: Watched) -> list[Request]:
    """Stop watching a function that has returned, and return the requests that it has swallowed."""
    records, watched.requests = watched.requests or [], None
    return [each.request for each in records if _was_swallowed(each)]


def _place(request: Request) -> object:
    entry = request.__traceback__
    return type(request), entry and (entry.tb_frame.f_code, entry.tb_lasti)


def _waiters(watched: Watched) -> Iterator[tuple[FrameType, int]]:
    """A request that a `TaskGroup` puts in an exception group gets no traceback entry for whoever catches that."""
    tasks = [watched.asyncio_task]
    if watched.asyncio_task is None:  # A sync function may have started an event loop of its own.
        tasks = [] if running_task() is None else sys.modules["asyncio"].all_tasks()
    for task in tasks:
        coroutine = task.get_coro()
        while (frame := getattr(coroutine, "cr_frame", None)) is not None:
            yield frame, frame.f_lasti
            coroutine = coroutine.cr_await


def _was_swallowed(record: Record) -> bool:
    request, entry = record.request, record.request.__traceback__
    if entry is None or _package(entry.tb_frame.f_globals.get("__name__")) in _RETRY_LIBRARIES:
        return False
    is_expected = _is_expected(request, entry.tb_frame, entry.tb_lasti)
    if is_expected is None:
        return not any(_is_expected(request, *waiter, only="except*") for waiter in record.waiters)
    return not is_expected


def _is_expected(request: Request, frame: FrameType, offset: int, only: str | None = None) -> bool | None:
    """Return whether a frame stops a request on purpose, or else by a catch-all. None means that it may do neither."""
    from rota.utils.except_clauses import enclosing_clauses

    for clause in enclosing_clauses(frame.f_code, offset):
        if not clause.may_stop or only not in (None, clause.keyword):
            continue
        values = list(clause.values(frame))
        classes = [value for value in values if isinstance(value, type) and value in type(request).__mro__]
        if any(issubclass(each, Request) for each in classes):
            return True
        if clause.keyword != "with":
            if classes and not clause.may_reraise:
                return False
        elif any(_package(type(value).__module__) in _RETRY_LIBRARIES for value in values):  # `with attempt:`
            return True
        elif classes and any(value is suppress for value in values):
            return False
    return None


def _package(module: object) -> str:
    return str(module).partition(".")[0]
