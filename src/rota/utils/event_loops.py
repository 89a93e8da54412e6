"""Asks asyncio about the caller. Importing asyncio is slow, and unless something else has, no event loop is running."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import asyncio


def running_task() -> asyncio.Task[Any] | None:
    """Return the calling asyncio task, if there is one."""
    task: asyncio.Task[Any] | None = sys.modules["asyncio"].current_task() if is_on_event_loop() else None
    return task


def is_on_event_loop() -> bool:
    """Return whether this thread is running an event loop."""
    try:
        # asyncio exports this variant for event loops. It raises no exception, which would slow every job down.
        return sys.modules["asyncio"]._get_running_loop() is not None  # noqa: SLF001
    except KeyError, AttributeError:  # Another thread may still be importing it.
        return False


def forget_running_loop() -> None:
    """Unmark an event loop that sync code has left running in this thread, as Playwright does until it is stopped.

    The loop is unusable afterwards, so call this only to clean up a thread that will run no more of that code. While a
    loop is marked as running, Django hides the thread's connections, and asyncio cannot close another loop.
    """
    if is_on_event_loop():
        sys.modules["asyncio"]._set_running_loop(None)  # noqa: SLF001
