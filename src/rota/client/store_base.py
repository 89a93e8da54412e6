"""What ``Store`` and ``AsyncStore`` share: either is a view of one opened engine."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rota.client.session import Core

if TYPE_CHECKING:
    from rota.client._async.store import AsyncStore
    from rota.client._sync.store import Store


class StoreBase:
    """An opened engine."""

    def __init__(self, core: Core) -> None:
        self._core = core

    def as_sync(self) -> Store:
        """Return the same opened store with sync calls. Closing either of them closes both."""
        from rota.client._sync.store import Store

        return Store(self._core)

    def as_async(self) -> AsyncStore:
        """Return the same opened store with async calls. Closing either of them closes both."""
        from rota.client._async.store import AsyncStore

        return AsyncStore(self._core)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._core.engine.url!r}>"
