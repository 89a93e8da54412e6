"""`AsyncStore`. It has its own module so that a sync program does not load the async client."""

from rota.client._async.store import AsyncStoreOperations
from rota.client.stores import StoreView
from rota.utils.exports import public


@public()
class AsyncStore(AsyncStoreOperations, StoreView):
    """A `Store` for asyncio, from `rota.aopen()`. Its methods are awaited wherever they do I/O."""
