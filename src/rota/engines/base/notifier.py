"""Wake-ups and channels across processes, for engines whose server delivers notifications."""

from __future__ import annotations

from abc import ABC, abstractmethod
from functools import lru_cache
from hashlib import blake2b

from rota.engines.base.errors import ErrorTranslator
from rota.engines.base.listener import Listener, Subscriber
from rota.utils import forks
from rota.utils.notifier import BATCHES, WORKERS, ChannelQueue, Notifier, Waiter


@lru_cache(maxsize=4096)
def digest(name: str) -> str:
    """Shorten a name to 16 characters, because PostgreSQL limits a notification to 8,000 bytes."""
    return blake2b(name.encode(), digest_size=8).hexdigest()


class ServerNotifier(Notifier, ABC):
    """A notifier that also receives the wake-ups of other processes."""

    def __init__(self, errors: ErrorTranslator, socket_timeout: float, *, enabled: bool = True) -> None:
        super().__init__()
        self.enabled = enabled
        """Whether wake-ups cross processes. Channels always do."""
        self._subscriptions: dict[ChannelQueue, None] = {}
        # Wake-ups sent while the listener was disconnected are lost, so it wakes everyone after subscribing.
        self._listener = forks.ProcessLocal(
            lambda: Listener(self.connect, self._is_needed, self._may_pause, self.wake_all, errors, socket_timeout)
        )
        forks.watch(self)

    @abstractmethod
    def connect(self) -> Subscriber:
        """Open a connection for the listener."""

    @property
    def state(self) -> str:
        """The listener's state, for diagnostics."""
        return self._listener.get().state if self.enabled else "off"

    def add(self, waiter: Waiter) -> None:
        """Register a waiter and start the listener."""
        forks.check()
        super().add(waiter)
        if self.enabled and not forks.is_uwsgi_master():
            self._listener.get().start()

    def subscribe(self, channel: str) -> ChannelQueue:
        """Subscribe to a channel. Blocks until the listener is connected."""
        forks.check()
        listener = self._listener.get()
        subscription = ChannelQueue(channel, self._subscriptions)
        try:
            listener.start()
            listener.wait_until_listening()
        except BaseException:
            subscription.close()
            raise
        return subscription

    def close(self) -> None:
        """Wake all waiters and stop the listener."""
        self.wake_all()
        self._listener.get().stop()

    def before_fork(self, deadline: float) -> None:
        """Do nothing: a child shares no locks with its parent."""

    def after_fork(self, *, child: bool) -> None:
        """Drop the parent's waiters and subscriptions in a child."""
        if child:
            self.drop_waiters()
            self._subscriptions.clear()

    def _may_pause(self) -> bool:
        """Return whether only maintenance is waiting, which means that a worker has briefly muted all its queues."""
        return bool(self._waiters) and self._waiters.keys() <= {WORKERS, BATCHES} and not self._subscriptions

    def _is_needed(self) -> bool:
        return bool(self._subscriptions or (self.enabled and self._waiters))
