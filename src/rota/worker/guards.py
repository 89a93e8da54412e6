"""Guards the transactions of user code, and manages its Django connections.

Django checks its connections around each request. Jobs need the same, or a broken connection would stay in its thread
and fail every later job.

These functions are on the stack while user code runs, so they belong in this package: `rota.worker.errors` trims the
leading frames of a job's traceback by their directory.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Iterator
from concurrent.futures import Executor
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from contextvars import ContextVar, copy_context
from importlib import import_module
from typing import Any, cast

from rota.client.running_job import running_job
from rota.tasks.resources import Resource, aopen_resources, open_resources
from rota.tasks.transaction_guard import TransactionGuard, roll_back
from rota.utils.django import asgiref_internals, blocks, cursors, django_internals, locale
from rota.utils.django.cursors import close_cursors, tracked_cursors
from rota.utils.django.late_calls import LateExecutor
from rota.utils.django.project import is_set_up
from rota.utils.event_loops import forget_running_loop
from rota.worker.jobs import TrackedJob

_borrowed_thread: ContextVar[int | None] = ContextVar("rota_borrowed_thread", default=None)
_thread = threading.local()


@contextmanager
def keep_connections() -> Iterator[None]:
    """Leave this thread's connections alone, because jobs run in the middle of the code that is using them."""
    token = _borrowed_thread.set(threading.get_ident())
    try:
        yield
    finally:
        _borrowed_thread.reset(token)


def guard() -> AbstractContextManager[None]:
    """Return a `TransactionGuard` for sync user code, which also manages Django's connections if it is in use."""
    return _manage_connections() if is_set_up() else TransactionGuard()


async def await_guarded(coroutine: Awaitable[Any]) -> Any:
    """Await user code, and handle its transactions and Django connections like those of an async task."""
    async with TransactionGuard():
        return await await_with_connections(coroutine)


async def await_with_connections(coroutine: Awaitable[Any]) -> Any:
    """Await user code, and manage its Django connections."""
    async with aopen_resources(async_middleware()):
        return await coroutine


def async_middleware() -> list[Resource[Any]]:
    """Return the middleware that manages the connections of async code, or nothing if Django is not in use."""
    return [_ASYNC_MIDDLEWARE] if is_set_up() else []


def bridged_middleware() -> list[Resource[Any]]:
    """Return the equivalent of `async_middleware` for a job that starts in a thread and continues on the event loop."""
    return [_BRIDGED_MIDDLEWARE] if is_set_up() else []


def locale_middleware() -> list[Resource[Any]]:
    """Return the innermost middleware of a job whose hooks need its language and time zone."""
    return [_LOCALE_MIDDLEWARE] if is_set_up() else []


async def await_in_locale(active: locale.Locale, coroutine: Awaitable[Any]) -> Any:
    """Await user code with the language and time zone of the thread that has handed it to the event loop."""
    with locale.activate(active):
        return await coroutine


def _track_connections() -> None:
    """Track the cursors and blocks of this thread's connections, and of those that any thread opens later."""
    if not hasattr(_thread, "is_tracking"):
        for track in (cursors.track, blocks.track):
            import_module("django.db.backends.signals").connection_created.connect(track)
            for connection in import_module("django.db").connections.all(initialized_only=True):
                track(connection)
        _thread.is_tracking = True


def _close_old_connections(*, forgets_queries: bool = False) -> None:
    if _borrowed_thread.get() == threading.get_ident():
        return
    for connection in sys.modules["django.db"].connections.all(initialized_only=True):
        if forgets_queries:  # With `DEBUG`, Django logs them.
            django_internals.forget_queries(connection)
        if not connection.in_atomic_block:  # A test may run jobs inside its own transaction, which must stay open.
            with suppress(Exception):  # A test may forbid database access, and the check then raises.
                connection.close_if_unusable_or_obsolete()


@contextmanager
def _manage_connections() -> Iterator[None]:
    _close_old_connections(forgets_queries=True)
    _track_connections()
    callers_cursors = tracked_cursors()  # A drain may run in the middle of a loop over an iterator.
    try:
        with TransactionGuard():  # It must end first, because a connection is not closed while it is in a block.
            yield
    finally:
        close_cursors(keep=callers_cursors)
        _close_old_connections()


async def _manage_connections_async() -> AsyncIterator[None]:
    """Give the job its own database thread, as Django does for async views."""
    _track_connections()
    asgiref = sys.modules["asgiref.sync"]
    asgiref_internals.claim_thread()
    executor = None
    try:
        async with asgiref.ThreadSensitiveContext() as context:
            try:
                yield
            finally:
                executor = asgiref_internals.take_context_executor(context)
    except BaseException as error:
        await _retire_thread(context, executor, error)
        raise
    await _retire_thread(context, executor, None)


def _manage_connections_bridged() -> Iterator[None]:
    """Open the async middleware from a thread, and reset the context variables that it sets.

    `open_resources` would leave them in the job's context, which hooks inherit. A hook's `sync_to_async` would then
    start a new thread for the job that has ended, and that thread's connection would never be closed.
    """
    context = copy_context()
    with ExitStack() as stack:
        context.run(stack.enter_context, open_resources([_ASYNC_MIDDLEWARE]))
        for variable, value in context.items():
            if variable.get(None) is not value:
                stack.callback(variable.reset, variable.set(value))
        yield


async def _retire_thread(context: Any, executor: Executor | None, error: BaseException | None) -> None:
    """Clean up an async job's database thread, if it has started one. Its leftover asyncio tasks get another."""
    asgiref_internals.set_context_executor(context, LateExecutor(_clean_up_thread))
    if executor is not None:
        sync_to_async = sys.modules["asgiref.sync"].sync_to_async
        try:
            # Name the thread, because under `async_to_sync`, asgiref would choose the caller's, such as a test's.
            await sync_to_async(_clean_up_thread, thread_sensitive=False, executor=executor)(error)
        finally:
            executor.shutdown(wait=False)


def _clean_up_thread(error: BaseException | None = None) -> None:
    """Roll back and close the connections of a thread that is about to exit."""
    forget_running_loop()
    try:
        roll_back(error, depths={})
    finally:
        close_cursors()
        sys.modules["django.db"].connections.close_all()


def _record_locale() -> Iterator[None]:
    """Record the locale that the app's middleware has activated, and any that the handler leaves active."""
    job = cast("TrackedJob", running_job.get())
    job.record_locale(locale.current())  # If the handler hangs, its hooks run before it has ended.
    try:
        yield
    finally:
        job.record_locale(locale.current())


_ASYNC_MIDDLEWARE: Resource[None] = Resource(_manage_connections_async, is_per_job=True)
_BRIDGED_MIDDLEWARE: Resource[None] = Resource(_manage_connections_bridged, is_per_job=True)
_LOCALE_MIDDLEWARE: Resource[None] = Resource(_record_locale, is_per_job=True)
