"""Threads that an engine starts when they are needed."""

from __future__ import annotations

import threading
from collections.abc import Callable

from rota.core.notifier import ThreadEvent


class Background:
    """One thread at a time, which runs ``work`` as long as ``is_needed``.

    There is no lock that an interrupted operation could keep (C11).
    """

    def __init__(self, name: str, work: Callable[[], None], is_needed: Callable[[], bool]) -> None:
        self._name = name
        self._work = work
        self._is_needed = is_needed
        self._running: dict[None, threading.Thread] = {}
        self._interrupt_pause = ThreadEvent()
        self.is_ending = False

    def start(self) -> None:
        """Start the thread, unless it runs."""
        if not self._running and not self.is_ending:
            threading.Thread(target=self._run, name=self._name, daemon=True).start()

    def _run(self) -> None:
        thread = threading.current_thread()
        # Several calls may have started threads at the same time. The first one stays.
        if self._running.setdefault(None, thread) is not thread:
            return
        try:
            self._work()
        finally:
            self._running.clear()
        # A call may have found this thread just before it ended.
        if self._is_needed():
            self.start()

    def pause(self, seconds: float) -> None:
        """Let the thread wait, but not longer than until ``end`` is called."""
        if not self.is_ending:
            self._interrupt_pause.wait(seconds)

    def end(self) -> None:
        """Tell the thread to end, and start no other one."""
        self.is_ending = True
        self._interrupt_pause.set()

    def join(self, seconds: float) -> None:
        """Wait for the end of the thread."""
        for thread in list(self._running.values()):
            if thread is not threading.current_thread():
                thread.join(seconds)
