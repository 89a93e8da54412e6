"""Wake-ups and channels across processes (X6, X7), for engines whose server sends notifications."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from rota.core.notifier import ChannelQueue, Notifier, Waiter, channel_address
from rota.engines.base.listener import Listener

if TYPE_CHECKING:
    from rota.engines.base.server import ServerEngine


def write_payload(payload: str | None) -> str:
    """Return a payload as notifications contain it."""
    return "-" if payload is None else f"+{payload}"


class ServerWakeups(Notifier):
    """The waiters of one engine. This process and others wake them."""

    def __init__(self, engine: ServerEngine, listener: Callable[[Any], Listener], *, notifies: bool = True) -> None:
        """``notifies``: other processes wake the waiters. If not, only channels need a listener."""
        super().__init__()
        # The threads must not keep an engine alive that the program has forgotten.
        self.engine = weakref.ref(engine)
        self.failures = engine.failures
        self.notifies = notifies
        self._make_listener = listener
        self._start()

    def _start(self) -> None:
        """Set what belongs to this process alone."""
        self._subscribed: dict[ChannelQueue, None] = {}
        self._listener = self._make_listener(self)

    @property
    def state(self) -> str:
        """How wake-ups of other processes arrive, for people."""
        return self._listener.state if self.notifies else "off"

    def is_needed(self) -> bool:
        """Return whether a call waits for a wake-up or a channel."""
        return bool(self._waiters or self._subscribed)

    def add(self, waiter: Waiter) -> None:
        """Register a waiter, and listen for wake-ups of other processes."""
        super().add(waiter)
        if self.notifies:
            self._listener.start()

    # -- Channels ------------------------------------------------------------------------------------------------------

    def name_channel(self, channel: str) -> str:
        """Return what notifications call a channel."""
        raise NotImplementedError

    def subscribe(self, channel: str) -> ChannelQueue:
        """Begin to receive the payloads of a channel. Returns when this process listens."""
        queue = ChannelQueue(channel, self._subscribed)
        try:
            self._listener.start()
            self._listener.wait_until_ready()
        except BaseException:
            queue.close()
            raise
        return queue

    def receive_payload(self, name: str, text: str) -> None:
        """Hand a payload to the calls that listen to a channel."""
        for queue in list(self._subscribed):
            if self.name_channel(queue.channel) == name:
                queue.put(text[1:] if text[:1] == "+" else None)
                self.wake_here(channel_address(queue.channel))

    # -- End -----------------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Wake all calls and end the thread."""
        self.wake_all()
        self._listener.end()

    def forked(self) -> None:
        """Forget the threads and waiters in a forked child, because they exist only in its parent."""
        super().forked()
        self._start()
