"""The query cache."""

import asyncio
from itertools import count

import pytest

from rota.testing import ManualClock
from rota.web.cache import QueryCache


def test_only_slow_queries_are_cached(clock: ManualClock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rota.web.cache.monotonic", clock.now)
    cache, calls = QueryCache(), count(1)

    def get(seconds: float) -> int:
        async def query() -> int:
            clock.advance(seconds)
            return next(calls)

        return asyncio.run(cache.get("key", query))

    assert [get(0.01), get(0.01), get(5), get(5)] == [1, 2, 3, 3]
    clock.advance(31)
    assert get(5) == 4
    cache.clear()
    assert get(5) == 5
