"""Advice for a sync call that waits for a lock on an event loop's thread.

The wait blocks the loop, so a coroutine that holds the lock cannot commit, and the call is certain to time out. Only
the engine knows whether a wait held up a thread, but it cannot tell whose: a group commit hands its error to callers on
other threads, both sync and async. So the engine marks the error, and the sync API adds the advice for each caller.
"""

from __future__ import annotations

from rota.errors import EngineBusy
from rota.utils.event_loops import is_on_event_loop


def mark_blocking_wait(error: Exception) -> None:
    """Record that an error ended a wait that held up a thread, if it is a lock timeout."""
    if isinstance(error, EngineBusy):
        error._held_up_thread = True  # noqa: SLF001 (not part of the public API)


def explain_blocked_loop(error: EngineBusy) -> None:
    """Extend the message of a sync call's error, if its wait blocked an event loop."""
    if error._held_up_thread and is_on_event_loop():  # noqa: SLF001 (not part of the public API)
        error.args = (
            f"{error}. This sync call blocked the event loop while it waited, so if a coroutine holds the lock, it "
            "could not commit: use aenqueue or an async store (store.as_async()), or move the sync code to a thread",
        )
