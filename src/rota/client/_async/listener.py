"""Subscriptions to notification channels."""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import AsyncIterator

from rota.client._async import runtime
from rota.client.open_store import POLL_INTERVAL, OpenStore
from rota.engines.protocol import Subscription
from rota.utils.clock import monotonic
from rota.utils.exports import public
from rota.utils.notifier import Notifier, Waiter, channel_address


@public("rota.types")
class AsyncListener(AsyncIterator[str | None]):
    """An iterator over a channel's notifications, created with `store.listen()`."""

    def __init__(self, session: OpenStore, channel: str, timeout: float) -> None:
        self._session = session
        self._timeout = timeout
        self._received: deque[str | None] = deque()
        self._waiter = runtime.Waiter(channel_address(channel))
        self._subscription = session.engine.subscribe(channel)
        self._finalizer = weakref.finalize(self, _unsubscribe, session.notifier, self._waiter, self._subscription)
        session.notifier.add(self._waiter)

    async def __anext__(self) -> str | None:
        deadline = monotonic() + self._timeout
        while not self._received:
            self._waiter.clear()
            self._session.check_open()
            self._received.extend(self._subscription.take())
            if not self._received:
                remaining = deadline - monotonic()
                if remaining <= 0 or not self._finalizer.alive:
                    raise StopAsyncIteration
                await self._waiter.wait(min(remaining, POLL_INTERVAL))
        return self._received.popleft()

    async def close(self) -> None:
        """Unsubscribe and end the iteration."""
        self._finalizer()


def _unsubscribe(notifier: Notifier, waiter: Waiter, subscription: Subscription) -> None:
    notifier.remove(waiter)
    subscription.close()
    waiter.wake()
