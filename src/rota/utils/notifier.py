"""In-process wake-ups for blocked calls. Engines subclass `Notifier` to reach other processes.

A wake-up is only a hint to check the store again. Callers register a waiter before checking, so that they cannot miss a
change between the check and the wait.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

Address = str | int
"""What a call is waiting on: a queue, a channel or a job ID."""


def queue_address(name: str) -> str:
    """Return the address that signals claimable jobs in a queue."""
    return "q:" + name


def channel_address(channel: str) -> str:
    """Return the address that signals notifications on a channel."""
    return "c:" + channel


WORKERS = "w:"
"""The address that signals maintenance work, such as a new schedule."""
BATCHES = "b:"
"""The address that signals a new batch. Every gather starts one, so workers must not treat each as work."""


class Waiter(Protocol):
    """A blocked call, or anything else that wants to hear of changes at an address."""

    address: Address

    def wake(self) -> None: ...


class ThreadEvent:
    """An auto-resetting event for a single waiter. Unlike `threading.Event`, it is safe to set in a signal handler."""

    def __init__(self) -> None:
        self._is_clear = threading.Lock()
        self._is_clear.acquire()

    def set(self) -> None:
        """End the current or next wait."""
        if self._is_clear.locked():
            try:
                self._is_clear.release()
            except RuntimeError:  # Another thread has just set it.
                pass

    def clear(self) -> None:
        self._is_clear.acquire(False)

    def wait(self, seconds: float) -> bool:
        """Wait for the event and reset it. Return False on timeout."""
        return self._is_clear.acquire(timeout=max(seconds, 0))


class ThreadWaiter(ThreadEvent):
    """Lets a thread wait for a wake-up. The usual loop is: `clear`, check the store, `wait`."""

    wake = ThreadEvent.set

    def __init__(self, address: Address) -> None:
        super().__init__()
        self.address = address


class Notifier:
    """An engine's waiters, by address.

    It relies on atomic dict operations instead of a lock, so it is safe in signal handlers and finalizers.
    """

    def __init__(self) -> None:
        self._waiters: dict[Address, dict[Waiter, None]] = {}

    def add(self, waiter: Waiter) -> None:
        waiters = None
        # Retry if a concurrent `remove` discards the inner dict.
        while waiters is None or self._waiters.get(waiter.address) is not waiters:
            waiters = self._waiters.setdefault(waiter.address, {})
            waiters[waiter] = None

    def remove(self, waiter: Waiter) -> None:
        """Unregister a waiter, if it is registered."""
        waiters = self._waiters.get(waiter.address, {})
        waiters.pop(waiter, None)
        if not waiters:
            # Restore any waiters added concurrently, and wake them in case they missed something.
            for other in list(self._waiters.pop(waiter.address, ())):
                self.add(other)
                other.wake()

    @contextmanager
    def waiting[W: Waiter](self, waiter: W) -> Iterator[W]:
        """Register a waiter for a block."""
        self.add(waiter)
        try:
            yield waiter
        finally:
            self.remove(waiter)

    def wake(self, *addresses: Address) -> None:
        """Wake the waiters on these addresses, in every process the engine can reach. Call it after the commit."""
        self.wake_local(*addresses)

    def wake_local(self, *addresses: Address) -> None:
        """Wake this process's waiters on these addresses."""
        for address in self._waiters.keys() & addresses:
            for waiter in list(self._waiters.get(address, ())):
                waiter.wake()

    def wake_local_jobs(self, ids: str) -> None:
        """Wake this process's waiters on the space-separated job IDs, or on all jobs if `ids` is empty."""
        jobs = map(int, ids.split()) if ids else (id for id in list(self._waiters) if isinstance(id, int))
        self.wake_local(*jobs)

    def wake_all(self) -> None:
        """Wake every waiter in this process, for example after a reconnect."""
        self.wake_local(*self._waiters)

    def drop_waiters(self) -> None:
        """Drop the waiters in a forked child, where their threads do not exist."""
        self._waiters.clear()


class ChannelQueue:
    """A subscription's buffer of notifications. When it is full, the oldest are dropped."""

    LIMIT = 100_000

    def __init__(self, channel: str, queues: dict[ChannelQueue, None]) -> None:
        """Subscribe by joining `queues`, the engine's ordered set of open subscriptions."""
        self.channel = channel
        self._payloads: deque[str | None] = deque(maxlen=self.LIMIT)
        self._queues = queues
        queues[self] = None

    def put(self, payload: str | None) -> None:
        self._payloads.append(payload)

    def take(self) -> list[str | None]:
        """Remove and return the buffered payloads, oldest first."""
        taken: list[str | None] = []
        while self._payloads:
            taken.append(self._payloads.popleft())
        return taken

    def close(self) -> None:
        self._queues.pop(self, None)
