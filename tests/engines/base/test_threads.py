"""The thread pool behind async calls."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextlib import closing

import pytest

from rota.engines.base.threads import AsyncThreadPool
from support.wait import WAIT_TIMEOUT


@pytest.fixture
def pool() -> Iterator[AsyncThreadPool]:
    with closing(AsyncThreadPool(2, "test")) as pool:
        yield pool


def test_calls_run_in_another_thread(pool: AsyncThreadPool) -> None:
    assert asyncio.run(pool.run(threading.get_ident)) != threading.get_ident()


def test_exceptions_reach_the_task(pool: AsyncThreadPool) -> None:
    with pytest.raises(ZeroDivisionError):
        asyncio.run(pool.run(lambda: 1 // 0))


@pytest.mark.parametrize("cancellations", [0, 1, 2])
def test_only_a_cancelled_call_is_undone(pool: AsyncThreadPool, cancellations: int) -> None:
    """Contract: C11."""
    started, proceed = threading.Event(), threading.Event()
    undone: list[str] = []

    def claim() -> str:
        started.set()
        assert proceed.wait(WAIT_TIMEOUT)
        return "lease"

    async def main() -> None:
        task = asyncio.create_task(pool.run_shielded(claim, undone.append))
        assert await asyncio.to_thread(started.wait, WAIT_TIMEOUT)
        for _ in range(cancellations):
            task.cancel()
            await asyncio.sleep(0.01)
        assert not task.done()
        proceed.set()
        await asyncio.wait([task])
        assert (task.cancelled(), undone) == ((True, ["lease"]) if cancellations else (False, []))

    asyncio.run(main())


def test_calls_run_inline_and_once_if_no_thread_can_start(
    pool: AsyncThreadPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(self: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    threads: list[int] = []
    monkeypatch.setattr(threading.Thread, "start", refuse)
    asyncio.run(pool.run(lambda: threads.append(threading.get_ident())))
    monkeypatch.undo()
    asyncio.run(pool.run(int))

    assert threads == [threading.get_ident()]
