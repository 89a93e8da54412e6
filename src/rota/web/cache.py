"""A cache that keeps auto-refreshing pages from overloading a large store."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from time import monotonic
from typing import Any, NamedTuple, cast

_SLOW_QUERY_SECONDS = 0.05
_TTL_FACTOR = 20
_MAX_TTL_SECONDS = 30


class _Entry(NamedTuple):
    result: Any
    expires_at: float


class QueryCache:
    """Keeps the result of a slow query for a multiple of the time that it took. Fast queries are never cached."""

    def __init__(self) -> None:
        self._entries: dict[Hashable, _Entry] = {}

    async def get[T](self, key: Hashable, query: Callable[[], Awaitable[T]]) -> T:
        """Return a cached result, or run the query. Entries are not evicted, so keys must come from a fixed set."""
        entries, started_at = self._entries, monotonic()
        if (entry := entries.get(key)) and started_at < entry.expires_at:
            return cast(T, entry.result)
        result = await query()
        elapsed = monotonic() - started_at
        if elapsed >= _SLOW_QUERY_SECONDS:
            entries[key] = _Entry(result, monotonic() + min(elapsed * _TTL_FACTOR, _MAX_TTL_SECONDS))
        return result

    def clear(self) -> None:
        """Discard all results, including those of queries that are still running."""
        self._entries = {}
