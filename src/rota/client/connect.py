"""The entry points `rota.open` and `rota.aopen`."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any

from rota.client.open_store import OpenStore, Random
from rota.client.stores import Store
from rota.client.urls import StoreUrl, Target
from rota.serialization.codecs import MAX_PAYLOAD_BYTES, Codec
from rota.utils.clock import Clock
from rota.utils.imports import LazyModule
from rota.utils.redaction import hides_locals

if TYPE_CHECKING:
    from rota.client import async_store
    from rota.client._async import runtime
else:
    async_store = LazyModule("rota.client.async_store")
    runtime = LazyModule("rota.client._async.runtime")


@hides_locals
def open(
    url: str | Target | None = None,
    *,
    clock: Clock | Callable[[], float] | None = None,
    codec: Codec | None = None,
    rng: Random | None = None,
    max_payload_bytes: int = MAX_PAYLOAD_BYTES,
    **engine_options: Any,
) -> Store:
    """Open a store.

    Args:
        url: `memory://`, `memory://name`, `sqlite:///relative.db`, `sqlite:////absolute.db`,
            `postgresql://user@host/database`, `redis://host:6379/0`, or a redis-py client. Defaults to the `ROTA_URL`
            environment variable, then, with a warning, to `sqlite:///rota.db`.
        clock: Replaces the engine's clock with a `rota.testing.ManualClock`, a function that returns POSIX seconds,
            or an object with such a `now` method.
        codec: Default codec for payloads and results. Defaults to strict JSON.
        rng: Source of jitter. Pass a seeded `random.Random` for reproducible tests.
        max_payload_bytes: Maximum size of an encoded payload or result. Defaults to 1 MiB.
        **engine_options: Engine settings such as `durability`, `schema` or `pool_size`. They can also be given in the
            URL's query string.

    Returns:
        A thread-safe store. Close it when done, or use it as a context manager.

    Raises:
        ValueError: If the URL or an option is invalid.
        EngineUnavailable: If the database is unreachable or its driver is not installed.
        SchemaMismatch: If the stored data belongs to an incompatible version of Rota.

    Examples:
        >>> with rota.open("memory://") as store:
        ...     queue = store.queue("emails")
        ...     job_id = queue.enqueue({"to": "ada@example.com"})
        ...     queue.claim_one().payload
        {'to': 'ada@example.com'}
    """
    return Store(OpenStore(url, clock, codec, rng, max_payload_bytes, engine_options))


def aopen(
    url: str | Target | None = None,
    *,
    clock: Clock | Callable[[], float] | None = None,
    codec: Codec | None = None,
    rng: Random | None = None,
    max_payload_bytes: int = MAX_PAYLOAD_BYTES,
    **engine_options: Any,
) -> PendingStore:
    """Open a store for asyncio. See `rota.open` for details and exceptions.

    Args:
        url: The store's URL, or a redis-py client. Defaults to `ROTA_URL`, then to `sqlite:///rota.db`.
        clock: Replaces the engine's clock.
        codec: Default codec for payloads and results.
        rng: Source of jitter.
        max_payload_bytes: Maximum size of an encoded payload or result.
        **engine_options: Engine settings.

    Returns:
        An object that yields an `AsyncStore` when awaited or used with `async with`.

    Examples:
        >>> async def main():
        ...     async with rota.aopen("memory://") as store:
        ...         await store.queue("emails").enqueue({"to": "ada@example.com"})
    """
    location = StoreUrl(url)
    return PendingStore(lambda: OpenStore(location, clock, codec, rng, max_payload_bytes, engine_options))


class PendingStore:
    """A store that opens when it is awaited or entered."""

    def __init__(self, connect: Callable[[], OpenStore]) -> None:
        self._connect = hides_locals(connect)
        self._store: async_store.AsyncStore | None = None

    async def _open(self) -> async_store.AsyncStore:
        return async_store.AsyncStore(await runtime.run_blocking(self._connect))

    def __await__(self) -> Generator[Any, None, async_store.AsyncStore]:
        return self._open().__await__()

    async def __aenter__(self) -> async_store.AsyncStore:
        self._store = await self._open()
        return self._store

    async def __aexit__(self, *exc_info: object) -> None:
        if self._store is not None:
            await self._store.close()

    if not TYPE_CHECKING:  # Type checkers would otherwise accept any attribute.

        def __getattr__(self, name: str) -> Any:
            raise AttributeError(f"the store is not open, so it has no {name!r}: write store = await rota.aopen(…)")
