"""Remembers who is waiting for each call in Rota's default executor, which is where `asyncio.to_thread` runs.

A timeout cancels an async handler, but not the thread that it was awaiting. The worker keeps the job's lease until
that thread has returned, or it could write after the retry, and after the next job of an ordered group.
"""

from __future__ import annotations

import threading
from concurrent.futures import Future
from contextvars import ContextVar
from typing import Any

from rota.client.running_job import running_job

batch_call: ContextVar[object] = ContextVar("rota_batch_call", default=None)
"""Identifies the current micro-batch call, which has no job."""

_unfinished: dict[object, set[Future[Any]]] = {}
_lock = threading.Lock()


def track(call: Future[Any]) -> None:
    """Record a call for the current job or micro-batch call, until it is done or cancelled."""
    if (owner := running_job.get() or batch_call.get()) is None:
        return

    def forget(done: Future[Any]) -> None:  # Using `call` would make a cycle, and keep a failed call's variables alive.
        with _lock:
            _unfinished[owner].remove(done)
            if not _unfinished[owner]:
                del _unfinished[owner]

    with _lock:
        _unfinished.setdefault(owner, set()).add(call)
    call.add_done_callback(forget)


def find_unfinished(owner: object) -> Future[Any] | None:
    """Return any unfinished call of a job or micro-batch call."""
    with _lock:
        return next((call for call in _unfinished.get(owner, ()) if not call.done()), None)
