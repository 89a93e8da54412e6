"""Wake-ups of waiting calls (X7, Q16) and channels (X6) within one process.

A wake-up is a hint: a waiting call looks at the store again. It registers its waiter before it looks, so that no change
between the look and the pause is missed. No thread is started here. Engines that reach other processes extend
``Notifier``.
"""

from __future__ import annotations

import threading
from collections import deque
from typing import Protocol

Address = str | int
"""What a call waits for: a queue, a channel, or the end or a change of the job with this id."""


def queue_address(name: str) -> str:
    """Return the address at which claims of a queue wait."""
    return "q:" + name


def channel_address(channel: str) -> str:
    """Return the address at which listeners of a channel wait."""
    return "c:" + channel


WORKERS = "w:"
"""The address at which workers wait for what they do besides their jobs, such as schedules."""


class Waiter(Protocol):
    """A pause that a wake-up of its address ends. Call ``clear``, look for work, then wait."""

    address: Address

    def clear(self) -> None: ...

    def wake(self) -> None: ...


class ThreadEvent:
    """Like ``threading.Event``, for one waiting thread. It has no lock that an interrupted call could keep (C11)."""

    def __init__(self) -> None:
        self._is_clear = threading.Lock()
        self._is_clear.acquire()

    def set(self) -> None:
        """Wake the thread that waits, or the next one that does."""
        try:
            self._is_clear.release()
        except RuntimeError:
            # It is set already.
            pass

    def clear(self) -> None:
        """Forget that it was set."""
        self._is_clear.acquire(False)

    def wait(self, seconds: float) -> bool:
        """Wait until it is set, and clear it. Returns whether that happened within so many seconds."""
        return self._is_clear.acquire(timeout=max(seconds, 0))


class ThreadWaiter:
    """A waiter of a thread."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self._event = ThreadEvent()
        self.clear = self._event.clear
        self.wake = self._event.set

    def wait(self, seconds: float) -> None:
        """Wait for a wake-up, at most for ``seconds`` of real time."""
        self._event.wait(seconds)


class LoopWaiter:
    """A waiter of a task of the running event loop. Any thread can wake it."""

    def __init__(self, address: Address) -> None:
        # Sync programs do not pay for the import of asyncio.
        import asyncio

        self.address = address
        self._loop = asyncio.get_running_loop()
        self._event = asyncio.Event()
        self._timeout = asyncio.timeout
        self.clear = self._event.clear

    def wake(self) -> None:
        """End the pause. Does nothing if the event loop is closed."""
        try:
            self._loop.call_soon_threadsafe(self._event.set)
        except RuntimeError:
            pass

    async def wait(self, seconds: float) -> None:
        """Wait for a wake-up, at most for ``seconds`` of real time."""
        try:
            async with self._timeout(seconds):
                await self._event.wait()
        except TimeoutError:
            pass


class Notifier:
    """The waiters of one engine, by address.

    There is no lock that an interrupted operation could keep (C11). Each step is one atomic operation of a dict.
    """

    def __init__(self, *, reaches_others: bool = True) -> None:
        self.reaches_others = reaches_others
        """Whether wake-ups go to other processes, too. If not, none is needed while no call waits here."""
        self._waiters: dict[Address, dict[Waiter, None]] = {}

    def add(self, waiter: Waiter) -> None:
        """Register a waiter. From now on it misses no wake-up of its address."""
        waiters = None
        # Another thread may have removed the inner dict before this waiter was in it.
        while waiters is None or self._waiters.get(waiter.address) is not waiters:
            waiters = self._waiters.setdefault(waiter.address, {})
            waiters[waiter] = None

    def remove(self, waiter: Waiter) -> None:
        """Forget a waiter. Does nothing if it is not registered."""
        waiters = self._waiters.get(waiter.address, {})
        waiters.pop(waiter, None)
        if not waiters:
            # Waiters that other threads have added meanwhile stay, and may have missed a wake-up.
            for other in list(self._waiters.pop(waiter.address, ())):
                self.add(other)
                other.wake()

    def wake(self, *addresses: Address) -> None:
        """Wake the waiters of these addresses, also in other processes if the engine reaches them.

        Called after the commit that gives the waiting calls something to find.
        """
        if self._waiters:
            self.wake_here(*addresses)

    def wake_here(self, *addresses: Address) -> None:
        """Wake the waiters of these addresses in this process."""
        for address in self._waiters.keys() & addresses:
            for waiter in list(self._waiters.get(address, ())):
                waiter.wake()

    def wake_jobs_here(self, ids: str) -> None:
        """Wake the waiters of jobs in this process. Without ids, wake those of all jobs."""
        jobs = map(int, ids.split()) if ids else (id for id in list(self._waiters) if isinstance(id, int))
        self.wake_here(*jobs)

    def wake_all(self) -> None:
        """Wake all waiters of this process, because the clock was moved, the store was closed or wake-ups were lost."""
        self.wake_here(*self._waiters)

    def forked(self) -> None:
        """Forget the waiters in a forked child, because their threads do not exist there."""
        self._waiters.clear()


class ChannelQueue:
    """The payloads of a channel that have arrived in this process for one listener (X6).

    It keeps at most ``LIMIT`` payloads for a listener that does not read them, and drops the oldest ones first.
    """

    LIMIT = 100_000

    def __init__(self, channel: str, queues: dict[ChannelQueue, None]) -> None:
        """``queues`` has those of all open listeners, in one dict, so that each opens and closes in one atomic step."""
        self.channel = channel
        self._payloads: deque[str | None] = deque(maxlen=self.LIMIT)
        self._queues = queues
        queues[self] = None

    def put(self, payload: str | None) -> None:
        """Add a payload."""
        self._payloads.append(payload)

    def take(self) -> list[str | None]:
        """Return the payloads that have arrived since the last call, oldest first."""
        taken: list[str | None] = []
        while self._payloads:
            taken.append(self._payloads.popleft())
        return taken

    def close(self) -> None:
        """Stop receiving. Does nothing if it is closed already."""
        self._queues.pop(self, None)
