"""The calling thread's Django database connections. Nothing here imports Django, or needs it to be configured."""

from __future__ import annotations

import sys
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

from rota.utils.django import asgiref_internals, blocks, django_internals
from rota.utils.django.cursors import close_ended_cursors

# Depths, rather than the blocks themselves, because every call of an `@atomic` function enters the same object.
_depths_before_job: ContextVar[dict[Any, int]] = ContextVar("rota_atomic_depths_before_job")


def thread_connections() -> list[Any]:
    """Return the connections that the calling thread has used."""
    if db := sys.modules.get("django.db"):
        with suppress(Exception):  # Django has no settings, or another thread is still importing it.
            return list(db.connections.all(initialized_only=True))
    return []


def close_connections() -> None:
    """Close the calling thread's Django connections, which would outlive it until a full garbage collection."""
    if db := sys.modules.get("django.db"):
        with suppress(Exception):
            db.connections.close_all()


def release_connections() -> None:
    """Return the calling thread's pooled Django connections, and drop broken ones, unless they are in a transaction.

    Call this before waiting for other threads. If the waiting threads held the whole pool, those could never finish.
    """
    with suppress(Exception):
        close_ended_cursors()
    for connection in thread_connections():
        if connection.connection is None or connection.in_atomic_block:
            continue
        is_suspect = django_internals.has_had_errors(connection)
        with suppress(Exception):  # The database may be down, or a test may forbid access to it.
            is_spare = getattr(connection, "pool", None) or (is_suspect and not connection.is_usable())
            if is_spare and connection.get_autocommit():
                connection.close()


def remember_atomic_blocks() -> None:
    """Record in the current context which `atomic` blocks are not a job's, such as one around a drain.

    A drain calls this before each job, because it runs jobs in its caller's thread. A worker has threads of its own, so
    it calls this once, in the context that its jobs copy.
    """
    if "django.db" in sys.modules:
        depths = atomic_depths()
        _depths_before_job.set(depths)
        blocks.forget_entered()
        # Under `async_to_sync`, a job's `sync_to_async` calls go to the thread that is waiting there, which may have
        # blocks open too. That thread takes calls in order, so it runs this one before any of the job's. Waiting for it
        # could deadlock, because the thread may be busy waiting for the job.
        executor = asgiref_internals.waiting_executor()
        if executor and not asgiref_internals.is_own_thread(executor):
            with suppress(RuntimeError):  # That thread has stopped waiting.
                executor.submit(lambda: depths.update(atomic_depths()))


def find_job_atomic_block() -> str | None:
    """Return the alias of a database on which the running job has an `atomic` block open around the caller."""
    if "django.db" not in sys.modules:
        return None
    if alias := blocks.find_entered():
        return alias
    before = _depths_before_job.get({})
    return next((each.alias for each, depth in atomic_depths().items() if depth > before.get(each, 0)), None)


def own_atomic_blocks(connection: Any) -> list[Any]:
    """Return a connection's open `atomic` blocks, without those of a `TestCase`."""
    open_blocks = django_internals.atomic_blocks(connection)
    return [block for block in open_blocks if not django_internals.is_from_test_case(block)]


def atomic_depths() -> dict[Any, int]:
    """Return how many `atomic` blocks the application has open on each connection."""
    if "django.db" not in sys.modules:
        return {}
    return {each: len(own_atomic_blocks(each)) for each in thread_connections()}


def atomic_blocks_since(depths: dict[Any, int]) -> list[Any]:
    """Return the open `atomic` blocks that were entered after `atomic_depths` returned these depths."""
    return [block for each in atomic_depths() for block in own_atomic_blocks(each)[depths.get(each, 0) :]]
