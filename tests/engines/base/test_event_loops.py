"""A store belongs to no event loop, and cancelled tasks leave nothing behind. Contract: C11."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import rota
from support.proxy import Proxy
from support.wait import FOREVER, WAIT_TIMEOUT


def test_more_tasks_than_connections(url: str) -> None:
    async def main() -> None:
        async with rota.aopen(url, pool_size=2) as store:
            queue = store.queue("mail")

            async def process() -> None:
                job = await queue.claim_one("worker", wait=WAIT_TIMEOUT)
                async with store.transaction() as tx:
                    await job.ack(tx=tx)

            assert len(set(await asyncio.gather(*map(queue.enqueue, range(50))))) == 50
            await asyncio.gather(*(process() for _ in range(50)))
            assert await queue.jobs() == []

    asyncio.run(main())


def test_store_is_shared_by_successive_and_concurrent_loops(url: str) -> None:
    async def open_store() -> Any:
        return await rota.aopen(url, pool_size=2)

    async def enqueue_and_claim(name: str) -> int:
        queue = store.queue(name)
        await asyncio.gather(*map(queue.enqueue, range(5)))
        async with store.transaction() as tx:
            await asyncio.gather(queue.enqueue(5, tx=tx), queue.enqueue(6, tx=tx))
        return len(await queue.claim_batch("worker", 10))

    store = asyncio.run(open_store())
    with ThreadPoolExecutor(3) as threads:
        assert list(threads.map(lambda name: asyncio.run(enqueue_and_claim(name)), "abcdef")) == [7] * 6
    asyncio.run(store.close())


def test_cancelled_claim_releases_its_jobs(url: str) -> None:
    async def main() -> None:
        async with rota.aopen(url) as store:
            queue = store.queue("mail")
            await queue.enqueue_many(range(2))
            for turns in range(30):
                task = asyncio.create_task(queue.claim_batch("worker", 2))
                for _ in range(turns):
                    await asyncio.sleep(0)
                task.cancel()
                await asyncio.wait([task])
                jobs = await queue.claim_batch("worker", 2) if task.cancelled() else task.result()
                assert [await job.release() for job in jobs] == [True, True]
            assert [job.attempts for job in await queue.jobs()] == [0, 0]

    asyncio.run(main())


def test_cancelled_transaction_reports_whether_it_committed(url: str) -> None:
    async def main() -> None:
        async with rota.aopen(url, pool_size=1) as store:
            queue = store.queue("mail")
            transactions = {}

            async def commit(number: int) -> None:
                async with store.transaction() as tx:
                    transactions[number] = tx
                    await queue.enqueue(number, tx=tx)

            await commit(-1)
            for number in range(40):
                task = asyncio.create_task(commit(number))
                for _ in range(number**2 // 4):
                    await asyncio.sleep(0)
                task.cancel()
                await asyncio.wait([task])
            await commit(40)
            committed = [number for number, tx in transactions.items() if tx.committed]
            assert [job.payload for job in await queue.jobs()] == committed

    asyncio.run(main())


def test_asyncio_timeout_does_not_wait_for_a_silent_server(network: Proxy) -> None:
    async def main() -> None:
        async with rota.aopen(network.url, socket_timeout=FOREVER) as store:
            network.freeze()
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(store.queue("mail").enqueue("first"), 0.1)
            network.cut()
            assert await store.queue("mail").enqueue("second")

    asyncio.run(main())


def test_loop_shutdown_releases_a_running_claim(url: str) -> None:
    async def main() -> Any:
        store = await rota.aopen(url)
        await store.queue("mail").enqueue_many(range(3))
        task = asyncio.create_task(store.queue("mail").claim_batch("worker", 3))
        await asyncio.sleep(0)
        return store, task

    store, task = asyncio.run(main())

    assert task.cancelled()
    assert len(asyncio.run(store.queue("mail").claim_batch("worker", 9))) == 3
    asyncio.run(store.close())


def test_close_ends_waiting_tasks(url: str) -> None:
    async def main() -> None:
        store = await rota.aopen(url, pool_size=1)
        tasks = [asyncio.create_task(store.queue("mail").claim_one("worker", wait=FOREVER)) for _ in range(20)]
        await asyncio.sleep(0.1)
        await store.close()
        assert {type(result) for result in await asyncio.gather(*tasks, return_exceptions=True)} == {rota.StoreClosed}

    asyncio.run(main())


WITHOUT_POSIX_APIS = """
import select, socket, sys
del select.poll
import asyncio
loop = asyncio.new_event_loop()
import redis  # It may import psutil, which expects AF_UNIX on this platform.
del socket.AF_UNIX
loop.add_reader = loop.add_writer = None
import rota

async def main():
    store = await rota.aopen(sys.argv[1])
    await store.queue("mail").enqueue(1)
    async with store.transaction() as tx:
        await store.queue("mail").enqueue(2, tx=tx)
    print(len(await store.queue("mail").claim_batch("worker", 5, wait=1)))
    return store

store = loop.run_until_complete(main())
"""


@pytest.mark.long
def test_apis_that_windows_lacks_are_not_needed(url: str) -> None:
    """The program also exits quietly without closing its store."""
    result = subprocess.run([sys.executable, "-c", WITHOUT_POSIX_APIS, url], capture_output=True, text=True)

    assert (result.stderr, result.stdout) == ("", "2\n")
