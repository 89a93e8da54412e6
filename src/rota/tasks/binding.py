"""The store of an app, which is opened when it is first used."""

from __future__ import annotations

import re
import threading
import weakref
from typing import Any

from rota.client import connect as opening
from rota.client._sync.queue import Queue
from rota.client._sync.store import Store
from rota.client.session import StoreUrl
from rota.client.views import StoreView
from rota.core import forks
from rota.core.redaction import masked_text


class Binding:
    """A URL with options of ``rota.open``, or an opened store. Any thread may use it."""

    def __init__(self, target: str | StoreView | None, **options: Any) -> None:
        if not isinstance(target, str | StoreView | None):
            raise TypeError(
                f"the store of an app is a URL or an opened store, got {masked_text(repr(target))}: pass str(url)"
            )
        self._url = StoreUrl(target if isinstance(target, str) else None)
        self.opened = target.as_sync() if isinstance(target, StoreView) else None
        self._options = options
        self._is_own = self.opened is None
        self._queues: dict[str, Queue] = {}
        self._lock = threading.Lock()
        _bindings.add(self)

    @property
    def store(self) -> Store:
        """The opened store."""
        if self.opened is None:
            with self._lock:
                if self.opened is None:
                    self.opened = opening.open(self._url.resolve(), **self._options)
        return self.opened

    @property
    def address(self) -> tuple[str, dict[str, Any]]:
        """URL and options of the engine, with which others can open the same store. They may contain a password."""
        if self.opened is not None:
            return self.opened.session.address
        return self._url.resolve(), {}

    def has_same_store(self, other: Binding) -> bool:
        """Return whether the jobs of both are the same."""
        if self.opened is not None and other.opened is not None:
            return self.opened.session.engine.store_id == other.opened.session.engine.store_id
        return self.address == other.address and not re.match(r"memory://($|\?)", self.address[0])

    async def open(self) -> None:
        """Open the store without blocking the event loop."""
        if self.opened is None:
            import asyncio

            await asyncio.to_thread(lambda: self.store)

    def queue(self, name: str) -> Queue:
        """Return a handle of a queue, for anything but enqueueing."""
        queue = self._queues.get(name)
        if queue is None:
            queue = self._queues[name] = self.store.queue(name)
        return queue

    def close(self) -> None:
        """Close the store if it was opened here. The next use opens it again."""
        if self._is_own:
            with self._lock:
                opened, self.opened, self._queues = self.opened, None, {}
            if opened is not None:
                opened.close()

    def after_fork(self) -> None:
        """In a forked child: another thread of the parent may have had the lock."""
        self._lock = threading.Lock()


_bindings: weakref.WeakSet[Binding] = weakref.WeakSet()


def _after_fork() -> None:
    for binding in list(_bindings):
        binding.after_fork()


forks.in_child(_after_fork)
