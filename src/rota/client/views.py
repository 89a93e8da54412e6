"""Conversion between the blocking and asyncio views of a session."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rota.client.session import Session

# The two stores convert to each other, so this import cycle is inherent in the API.
if TYPE_CHECKING:
    from rota.client._async.store import AsyncStore
    from rota.client._sync.store import Store


class StoreView:
    """The common base of `Store` and `AsyncStore`."""

    def __init__(self, session: Session) -> None:
        self.session = session

    def as_sync(self) -> Store:
        """Get a blocking view of this store.

        Returns:
            A `Store` that shares this store's connections. Closing either closes both.
        """
        from rota.client._sync.store import Store

        return Store(self.session)

    def as_async(self) -> AsyncStore:
        """Get an asyncio view of this store.

        Returns:
            An `AsyncStore` that shares this store's connections. Closing either closes both.
        """
        from rota.client._async.store import AsyncStore

        return AsyncStore(self.session)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.session.engine.url!r}>"
