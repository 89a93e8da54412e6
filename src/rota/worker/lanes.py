"""Threads for the application's code that runs after a job: log handlers, encoders and finalizers."""

from __future__ import annotations

import threading
import traceback
from collections.abc import Callable
from functools import partial

from rota.utils.clock import monotonic
from rota.utils.django.connections import close_connections
from rota.utils.threads import ThreadPool


class Lane:
    """Makes calls in order in a thread of its own, so that one that hangs holds up only those behind it.

    Args:
        name: The name of the thread.
        subject: What the calls wait for, as a health check should name it.
    """

    def __init__(self, name: str, subject: str) -> None:
        self.subject = subject
        self.threads = ThreadPool(name, 1, close_connections)
        self.on_progress: Callable[[], None] = lambda: None
        self.backlog = 0
        """The total weight of the unfinished calls. No call is dropped, so the caller has to limit this."""
        self.progressed_at: float | None = None
        """The monotonic time at which the current call began or last reported progress. `None` between calls."""
        self._lock = threading.Lock()

    def submit(self, call: Callable[[], object], weight: int = 1) -> None:
        """Queue a call. Thread-safe."""
        with self._lock:
            self.backlog += weight
        try:
            self.threads.submit(partial(self._run, call, weight))
        except RuntimeError:  # The system is out of threads, or Python is exiting.
            self._run(call, weight)

    def record_progress(self) -> None:
        """Show that a long call does not hang."""
        self.progressed_at = monotonic()

    def _run(self, call: Callable[[], object], weight: int) -> None:
        self.record_progress()
        try:
            call()
        except BaseException:
            traceback.print_exc()
        self.progressed_at = None
        with self._lock:
            self.backlog -= weight
        self.on_progress()
