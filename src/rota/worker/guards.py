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
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from contextvars import ContextVar, copy_context
from typing import Any

from rota.tasks.resources import Resource, aopen_resources, open_resources
from rota.tasks.transaction_guard import TransactionGuard, roll_back
from rota.utils.django import asgiref_internals
from rota.utils.django.cursors import close_cursors, track_cursors, tracked_cursors
from rota.utils.django.project import is_set_up

_borrowed_thread: ContextVar[int | None] = ContextVar("rota_borrowed_thread", default=None)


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


def _close_old_connections() -> None:
    if _borrowed_thread.get() == threading.get_ident():
        return
    for connection in sys.modules["django.db"].connections.all(initialized_only=True):
        if not connection.in_atomic_block:  # A test may run jobs inside its own transaction, which must stay open.
            with suppress(Exception):  # A test may forbid database access, and the check then raises.
                connection.close_if_unusable_or_obsolete()


@contextmanager
def _manage_connections() -> Iterator[None]:
    _close_old_connections()
    track_cursors()
    callers_cursors = tracked_cursors()  # A drain may run in the middle of a loop over an iterator.
    try:
        with TransactionGuard():  # It must end first, because a connection is not closed while it is in a block.
            yield
    finally:
        close_cursors(keep=callers_cursors)
        _close_old_connections()


async def _manage_connections_async() -> AsyncIterator[None]:
    """Give the job its own database thread, as Django does for async views."""
    track_cursors()
    asgiref = sys.modules["asgiref.sync"]
    # Under `sync_to_async(app.drain)`, asgiref would submit ORM calls to the thread that runs this event loop.
    if (executor := asgiref_internals.waiting_executor()) and asgiref_internals.is_own_thread(executor):
        asgiref_internals.forget_waiting_executor()
    async with asgiref.ThreadSensitiveContext() as context:
        try:
            yield
        except BaseException as error:
            await _clean_up_thread(context, error)
            raise
        await _clean_up_thread(context, None)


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


async def _clean_up_thread(context: Any, error: BaseException | None) -> None:
    """Roll back and close the connections of an async job's database thread, if it has started one."""

    def clean_up() -> None:
        try:
            roll_back(error, depths={})
        finally:
            close_cursors()
            sys.modules["django.db"].connections.close_all()

    asgiref = sys.modules["asgiref.sync"]
    if executor := asgiref_internals.context_executor(context):
        # Name the thread, because under `async_to_sync`, asgiref would choose the caller's, such as a test's.
        await asgiref.sync_to_async(clean_up, thread_sensitive=False, executor=executor)()


_ASYNC_MIDDLEWARE: Resource[None] = Resource(_manage_connections_async, is_per_job=True)
_BRIDGED_MIDDLEWARE: Resource[None] = Resource(_manage_connections_bridged, is_per_job=True)
