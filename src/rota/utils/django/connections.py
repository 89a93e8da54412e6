"""The calling thread's Django database connections. Nothing here imports Django, or needs it to be configured."""

from __future__ import annotations

import sys
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

from rota.utils.django.cursors import close_ended_cursors

# Depths, rather than the blocks themselves, because every call of an `@atomic` function enters the same object.
_depths_before_job: ContextVar[dict[Any, int]] = ContextVar("rota_atomic_depths_before_job")


def close_connections() -> None:
    """Close the calling thread's Django connections, which would outlive it until a full garbage collection."""
    if db := sys.modules.get("django.db"):
        with suppress(Exception):
            db.connections.close_all()


def release_connections() -> None:
    """Return the calling thread's pooled Django connections, and drop broken ones, unless they are in a transaction.

    Call this before waiting for other threads. If the waiting threads held the whole pool, those could never finish.
    """
    if db := sys.modules.get("django.db"):
        with suppress(Exception):
            close_ended_cursors()
            for connection in db.connections.all(initialized_only=True):
                if connection.connection is None or connection.in_atomic_block or not connection.get_autocommit():
                    continue
                if getattr(connection, "pool", None) or (connection.errors_occurred and not connection.is_usable()):
                    connection.close()


def remember_atomic_blocks() -> None:
    """Record in the current context which `atomic` blocks are not a job's, such as one around a drain.

    A drain calls this before each job, because it runs jobs in its caller's thread. A worker has threads of its own, so
    it calls this once, in the context that its jobs copy.
    """
    if "django.db" in sys.modules:
        depths = atomic_depths()
        _depths_before_job.set(depths)
        # Under `async_to_sync`, a job's `sync_to_async` calls go to the thread that is waiting there, which may have
        # blocks open too. That thread takes calls in order, so it runs this one before any of the job's. Waiting for it
        # could deadlock, because the thread may be busy waiting for the job.
        with suppress(Exception):  # Usually there is no such thread, or it is this one.
            sys.modules["asgiref.sync"].AsyncToSync.executors.current.submit(lambda: depths.update(atomic_depths()))


def find_job_atomic_block() -> str | None:
    """Return the alias of a database on which the running job has opened an `atomic` block in the calling thread."""
    before = _depths_before_job.get({})
    return next((each.alias for each, depth in atomic_depths().items() if depth > before.get(each, 0)), None)


def own_atomic_blocks(connection: Any) -> list[Any]:
    """Return a connection's open `atomic` blocks, without those of a `TestCase`."""
    return [block for block in connection.atomic_blocks if not getattr(block, "_from_testcase", False)]


def atomic_depths() -> dict[Any, int]:
    """Return how many `atomic` blocks the application has open on each connection."""
    if db := sys.modules.get("django.db"):
        with suppress(Exception):
            return {each: len(own_atomic_blocks(each)) for each in db.connections.all(initialized_only=True)}
    return {}


def atomic_blocks_since(depths: dict[Any, int]) -> list[Any]:
    """Return the open `atomic` blocks that were entered after `atomic_depths` returned these depths."""
    return [block for each in atomic_depths() for block in own_atomic_blocks(each)[depths.get(each, 0) :]]
