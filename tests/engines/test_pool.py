"""The pool of connections, without a server."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

import rota
from rota.engines.base import driving, pool
from support.wait import PATIENCE


def test_operations_that_wait_cost_little(monkeypatch: pytest.MonkeyPatch) -> None:
    """Thousands of tasks may wait for results. They look for lost places together, and not each on its own."""
    looks, wait = list[float](), pool._Turn.wait_async

    async def counted_wait(turn: Any, limit: float | None) -> None:
        looks.append(turn.pause)
        await wait(turn, limit)

    monkeypatch.setattr(pool._Turn, "wait_async", counted_wait)

    async def wait_for_places() -> list[Any]:
        places = pool.Pool(2, 600, "the store")
        taken = [await driving.run_async(places.take()) for _ in range(2)]
        tasks = [asyncio.create_task(driving.run_async(places.take())) for _ in range(1000)]
        await asyncio.sleep(1.5)
        # They still learn at once that the store is closed.
        places.close(0)
        ended = await asyncio.wait_for(asyncio.gather(*tasks, return_exceptions=True), PATIENCE)
        assert len(taken) == 2
        return ended

    ended = asyncio.run(wait_for_places())
    assert {type(error) for error in ended} == {rota.StoreClosed}
    assert len(looks) < 2000
