"""Operations beside an event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator

import pytest

from rota.engines.base.calls import Calls
from support.wait import PATIENCE


@pytest.fixture
def calls() -> Iterator[Calls]:
    calls = Calls(2)
    yield calls
    calls.close()


def test_operations_run_in_other_threads(calls: Calls) -> None:
    assert asyncio.run(calls.call(threading.get_ident)) != threading.get_ident()


def test_errors_reach_the_task(calls: Calls) -> None:
    with pytest.raises(ZeroDivisionError):
        asyncio.run(calls.call(lambda: 1 // 0))


@pytest.mark.parametrize("cancellations", [1, 2])
def test_a_cancelled_claim_is_undone_before_the_task_ends(calls: Calls, cancellations: int) -> None:
    """C11"""
    running, go_on = threading.Event(), threading.Event()
    undone: list[str] = []

    def claim(worker: str) -> str:
        running.set()
        assert go_on.wait(PATIENCE)
        return f"claim of {worker}"

    async def main() -> None:
        task = asyncio.create_task(calls.call_or_undo(claim, undone.append, "ada"))
        assert await asyncio.to_thread(running.wait, PATIENCE)
        for _ in range(cancellations):
            task.cancel()
            await asyncio.sleep(0.01)
        assert not task.done()
        go_on.set()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())
    assert undone == ["claim of ada"]


def test_a_claim_that_is_not_cancelled_is_kept(calls: Calls) -> None:
    undone: list[int] = []
    assert asyncio.run(calls.call_or_undo(lambda: 7, undone.append)) == 7
    assert undone == []


def test_operations_run_directly_where_no_thread_can_be_started(calls: Calls, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(self: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    async def main() -> set[int]:
        monkeypatch.setattr(threading.Thread, "start", refuse)
        return {await calls.call(threading.get_ident), await calls.call_or_undo(threading.get_ident, id)}

    assert asyncio.run(main()) == {threading.get_ident()}
