"""Keeps a cancelled enqueue from landing behind later ones.

An async call runs in a thread, which goes on after `asyncio.timeout` has cancelled its task. If the caller moved on to
its next event, the two calls would race. Waiting for the thread would defeat the timeout, so the cancellation returns
at once, and the next enqueue of the same group or unique key waits instead.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from rota.model.rows import NewJob

POLL_INTERVAL = 0.005


class RunningCall(Protocol):
    """An engine call in another thread."""

    is_done: bool


class WithdrawableCall[T]:
    """An engine call that either starts or is withdrawn, whichever comes first."""

    def __init__(self, operation: Callable[..., T]) -> None:
        self.is_done = False
        self._operation = operation
        self._once = threading.Lock()

    def __call__(self, *arguments: Any) -> T:
        try:
            if not self._once.acquire(blocking=False):
                raise RuntimeError("the call was withdrawn")  # Its caller is gone, so this error is dropped.
            return self._operation(*arguments)
        finally:
            self.is_done = True

    def withdraw(self) -> bool:
        """Keep the call from starting. Return False if it already has."""
        return self._once.acquire(blocking=False)


class _Entry(NamedTuple):
    pid: int
    """A forked child inherits the entry, but not the thread that would finish its call."""
    subjects: set[tuple[str, str, str]]


class CancelledEnqueues:
    """One store's enqueues that are still running, although their callers have left. Thread-safe."""

    def __init__(self) -> None:
        self._entries: dict[tuple[RunningCall, object], _Entry] = {}

    def add(self, call: RunningCall, queue: str, jobs: Sequence[NewJob]) -> None:
        """Remember a call until it is done."""
        if subjects := _subjects(queue, jobs):
            self._entries[call, object()] = _Entry(os.getpid(), subjects)

    def precede(self, queue: str, jobs: Sequence[NewJob]) -> bool:
        """Return whether any of them shares a group or a unique key with these jobs."""
        if not self._entries:
            return False
        subjects, is_preceded = _subjects(queue, jobs), False
        for key, entry in self._entries.copy().items():
            if key[0].is_done or entry.pid != os.getpid():
                self._entries.pop(key, None)
            elif not entry.subjects.isdisjoint(subjects):
                is_preceded = True
        return is_preceded


def _subjects(queue: str, jobs: Sequence[NewJob]) -> set[tuple[str, str, str]]:
    groups = {(queue, "group", job.group) for job in jobs if job.group is not None}
    return groups | {(queue, "key", job.unique_key) for job in jobs if job.unique_key is not None}
