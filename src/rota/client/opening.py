"""``open`` and ``aopen``."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any

from rota.client._sync.store import Store
from rota.client.session import Core, Random, StoreUrl
from rota.core.clock import Clock
from rota.core.codecs import MAX_PAYLOAD_BYTES, Codec

if TYPE_CHECKING:
    from rota.client._async.store import AsyncStore


def open(
    url: str | None = None,
    *,
    clock: Clock | None = None,
    codec: Codec | None = None,
    rng: Random | None = None,
    max_payload_bytes: int = MAX_PAYLOAD_BYTES,
    **engine_options: Any,
) -> Store:
    """Open a store: ``memory://``, ``memory://name``, ``sqlite:///relative.db``, ``sqlite:////absolute.db`` or
    ``postgresql://user:password@host:port/database``. Default: the environment variable ``ROTA_URL``, or else
    ``sqlite:///rota.db``.

    ``clock`` replaces the clock of the engine, ``codec`` converts payloads, ``rng`` is the source of random numbers.
    Options of the engine may also stand in the URL: ``durability`` (``"full"`` or ``"normal"``), ``busy_timeout``
    (seconds), ``create``, ``migrate``, ``schema`` and ``pool_size``.

    Raises ``ValueError`` for a URL or an option that is not accepted, and ``EngineUnavailable`` or ``SchemaMismatch``
    if the engine cannot be used. Contract: C3, P, E.
    """
    return Store(Core(url, clock, codec, rng, max_payload_bytes, engine_options))


def aopen(
    url: str | None = None,
    *,
    clock: Clock | None = None,
    codec: Codec | None = None,
    rng: Random | None = None,
    max_payload_bytes: int = MAX_PAYLOAD_BYTES,
    **engine_options: Any,
) -> Opening:
    """Open a store for asyncio: ``store = await aopen(url)`` or ``async with aopen(url) as store``. See ``open``."""
    given = StoreUrl(url)
    return Opening(lambda: Core(given.here, clock, codec, rng, max_payload_bytes, engine_options))


class Opening:
    """A store that is opened when it is awaited or entered."""

    def __init__(self, open_core: Callable[[], Core]) -> None:
        self._open_core = open_core
        self._store: AsyncStore | None = None

    if not TYPE_CHECKING:  # Otherwise, type checkers would accept any attribute.

        def __getattr__(self, name: str) -> Any:
            raise AttributeError(f"the store is not open, so it has no {name!r}: write store = await rota.aopen(…)")

    def __await__(self) -> Generator[Any, None, AsyncStore]:
        return self._open().__await__()

    async def _open(self) -> AsyncStore:
        import asyncio

        from rota.client._async.store import AsyncStore

        return AsyncStore(await asyncio.to_thread(self._open_core))

    async def __aenter__(self) -> AsyncStore:
        self._store = await self._open()
        return self._store

    async def __aexit__(self, *error: object) -> None:
        if self._store is not None:
            await self._store.close()
