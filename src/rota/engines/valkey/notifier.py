"""Wake-ups and channels across processes (X6, X7, Q16), by messages of the server.

The functions publish them: an enqueue if a worker has found nothing a moment ago, and the end of a job if a call waits
for it. So nothing is published while all workers are busy. A message that is lost is replaced by polling.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

from rota.core.clock import monotonic
from rota.core.notifier import WORKERS, Address, ThreadWaiter, Waiter, queue_address
from rota.engines.base.notifier import ServerWakeups, write_payload
from rota.engines.valkey.listener import Listener
from rota.engines.valkey.partitions import queue_name

if TYPE_CHECKING:
    from rota.engines.valkey.engine import ValkeyEngine

WORKERS_CHANNEL = "rota:workers"


class ValkeyWakeups(ServerWakeups):
    """The waiters of one engine. This process and others wake them."""

    def __init__(self, engine: ValkeyEngine) -> None:
        super().__init__(engine, Listener)
        self._database = engine.database

    def _start(self) -> None:
        """Set what belongs to this process alone."""
        self._threads: dict[Waiter, int] = {}
        self._news: dict[Address, float] = {}
        super()._start()

    def add(self, waiter: Waiter) -> None:
        """Register a waiter, and listen for wake-ups of other processes."""
        if isinstance(waiter, ThreadWaiter):
            self._threads.setdefault(waiter, threading.get_ident())
        # Its first look is a complete one.
        self._news[waiter.address] = monotonic()
        super().add(waiter)

    def remove(self, waiter: Waiter) -> None:
        """Forget a waiter."""
        super().remove(waiter)
        self._threads.pop(waiter, None)
        if not self.is_awaited(waiter.address):
            self._news.pop(waiter.address, None)

    def is_awaited(self, address: Address) -> bool:
        """Return whether a call of this process waits at an address."""
        return address in self._waiters

    def is_awaited_here(self, address: Address) -> bool:
        """Return whether this very thread waits at an address between its calls."""
        thread = threading.get_ident()
        return any(self._threads.get(waiter) == thread for waiter in list(self._waiters.get(address, ())))

    def last_news(self, *addresses: Address) -> float:
        """Return when one of them was last woken, by ``monotonic``."""
        return max(self._news.get(address, 0.0) for address in addresses)

    def wake_here(self, *addresses: Address) -> None:
        """Wake the waiters of these addresses in this process."""
        for address in self._waiters.keys() & addresses:
            self._news[address] = monotonic()
        super().wake_here(*addresses)

    def name_channel(self, channel: str) -> str:
        """Return the server's name of a channel. The server has the same channels for all databases."""
        return f"rota:notify:{self._database}:{channel}"

    def notification(self, channel: str, payload: str | None) -> tuple[str, str]:
        """Return the values of PUBLISH for a channel."""
        return self.name_channel(channel), write_payload(payload)

    def receive(self, name: str, text: str) -> None:
        """Handle a message of the server."""
        if name.startswith("rota:notify:"):
            self.receive_payload(name, text)
        elif name == WORKERS_CHANNEL:
            self.wake_here(WORKERS)
        elif text:
            self.wake_jobs_here(text)
        else:
            address = queue_address(queue_name(name))
            if self.is_awaited(address):
                # Only this partition has news.
                self._news[name.removesuffix("wake")] = monotonic()
                super().wake_here(address)
