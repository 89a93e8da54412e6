"""Interrupts and asyncio cancellation."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

import rota

OPERATIONS: dict[str, Callable[[Any, Any], Any]] = {
    "enqueue": lambda queue, job: queue.enqueue("new"),
    "claim": lambda queue, job: queue.claim_one("worker"),
    "ack": lambda queue, job: job.ack(),
    "retry": lambda queue, job: job.retry("error"),
    "heartbeat": lambda queue, job: job.heartbeat(),
    "sweep": lambda queue, job: queue.sweep_expired(),
}


class Clock:
    """Calls `action` in the middle of the next operation, as a signal handler would."""

    action: Callable[[], object] | None = None

    def now(self) -> float:
        action, self.action = self.action, None
        if action is not None:
            action()
        return 1000.0


@pytest.mark.parametrize("operation", OPERATIONS)
def test_interrupt_before_a_write_leaves_the_store_usable(rota_url: str, operation: str) -> None:
    """Contract: C11."""
    clock = Clock()
    with rota.open(rota_url, clock=clock) as store:
        queue: Any = store.queue("mail")
        queue.enqueue_many(["first", "second"])
        job = queue.claim_one("worker")
        before = queue.jobs()

        def interrupt() -> None:
            raise KeyboardInterrupt

        clock.action = interrupt
        with pytest.raises(KeyboardInterrupt):
            OPERATIONS[operation](queue, job)

        assert queue.jobs() == before
        assert job.ack()
        assert queue.claim_one("worker").payload == "second"


def test_cancelled_claim_releases_its_jobs(rota_url: str) -> None:
    """Contract: C11."""

    async def main() -> None:
        async with rota.aopen(rota_url) as store:
            queue = store.queue("mail")
            await queue.enqueue_many([1, 2, 3])
            for n in range(40):
                claim = asyncio.create_task(queue.claim_batch("worker", 3, wait=60))
                await asyncio.sleep(n * 0.0002)
                claim.cancel()
                try:
                    for job in await claim:
                        assert await job.release()
                except asyncio.CancelledError:
                    pass
            jobs = await queue.claim_batch("worker", 3, wait=60)
            assert [job.attempts for job in jobs] == [1] * len(jobs)
            assert len(jobs) == 3

    asyncio.run(main())


def test_cancelled_transaction_rolls_back(rota_url: str) -> None:
    """Contract: C11."""

    async def main() -> None:
        async with rota.aopen(rota_url) as store:
            queue, entered = store.queue("mail"), asyncio.Event()

            async def work() -> None:
                async with store.transaction() as tx:
                    await queue.enqueue("x", tx=tx)
                    entered.set()
                    await asyncio.sleep(60)

            task = asyncio.create_task(work())
            await entered.wait()
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert await queue.jobs() == []
            assert await queue.enqueue("y")

    asyncio.run(main())
