"""Event loops and threads share the connections of a store. Cancelled tasks leave nothing behind (C11)."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import psycopg
import pytest

import rota
from rota.errors import OutcomeUnknown, StoreClosed
from support.postgres import Server
from support.proxy import proxy


def test_more_tasks_than_connections(postgres_url: str, postgres_server: Server) -> None:
    async def main() -> None:
        async with rota.aopen(postgres_url, pool_size=4) as store:
            queue = store.queue("mail")
            ids = await asyncio.gather(*(queue.enqueue(number) for number in range(50)))
            assert len(set(ids)) == 50
            jobs = await asyncio.gather(*(queue.claim_one("worker") for _ in range(50)))
            assert all(await asyncio.gather(*(job.ack() for job in jobs if job)))
            assert len(postgres_server.sessions(postgres_url.rsplit("/", 1)[1])) <= 4

    asyncio.run(main())


def test_one_store_in_several_loops(postgres_url: str) -> None:
    """Also at the same time, in threads."""
    stores: list[Any] = []

    async def open_store() -> None:
        stores.append(await rota.aopen(postgres_url))

    async def enqueue_and_claim(name: str) -> None:
        queue = stores[0].queue(name)
        for number in range(10):
            await asyncio.gather(*(queue.enqueue(number) for _ in range(5)))
            async with stores[0].transaction() as tx:
                await queue.enqueue(number, tx=tx)
            assert len(await queue.claim_batch("worker", 6)) == 6
        done.append(name)

    done: list[str] = []
    asyncio.run(open_store())
    threads = [threading.Thread(target=lambda name=name: asyncio.run(enqueue_and_claim(name))) for name in "abc"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    asyncio.run(stores[0].close())

    assert sorted(done) == ["a", "b", "c"]


def test_cancelled_claim_releases_its_jobs(postgres_url: str) -> None:
    """Whenever the cancellation comes: before, while, or after the server claims."""

    async def main() -> None:
        async with rota.aopen(postgres_url) as store:
            queue = store.queue("mail")
            await queue.enqueue_many(range(5))
            cancelled = 0
            for turns in [number % 12 for number in range(100)]:
                task = asyncio.create_task(queue.claim_batch("worker", 5))
                for _ in range(turns):
                    await asyncio.sleep(0)
                task.cancel()
                try:
                    jobs = await task
                except asyncio.CancelledError:
                    cancelled += 1
                    jobs = await queue.claim_batch("worker", 5)
                assert len(jobs) == 5
                for job in jobs:
                    assert await job.release()
            assert cancelled >= 10
            assert [job.attempts for job in await queue.jobs()] == [0] * 5

    asyncio.run(main())


def test_cancelled_while_the_claim_waits_in_the_server(postgres_url: str) -> None:
    """A second cancellation changes nothing."""

    async def main() -> None:
        async with rota.aopen(postgres_url, notify=False) as store:
            queue = store.queue("mail")
            await queue.enqueue("job")
            with psycopg.connect(postgres_url) as blocker:
                blocker.execute("LOCK TABLE rota.jobs IN ACCESS EXCLUSIVE MODE")
                task = asyncio.create_task(queue.claim_one("worker"))
                for _ in range(2):
                    await asyncio.sleep(0.1)
                    task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            job = await queue.claim_one("worker")
            assert (job.attempts, job.releases) == (1, 1)

    asyncio.run(main())


def test_cancelled_while_committing(postgres_url: str) -> None:
    """The transaction says what has happened, and the connection can be used again."""

    async def main() -> None:
        async with rota.aopen(postgres_url, pool_size=1, notify=False) as store:
            queue = store.queue("mail")
            expected: list[int] = []

            async def commit(number: int) -> None:
                async with store.transaction() as tx:
                    transactions.append(tx)
                    await queue.enqueue(number, tx=tx)

            transactions: list[Any] = []
            for number in range(60):
                task = asyncio.create_task(commit(number))
                for _ in range(number % 20):
                    await asyncio.sleep(0)
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
                if transactions and transactions[-1].committed:
                    expected.append(number)
                transactions.clear()
            assert [job.payload for job in await queue.jobs()] == expected

    asyncio.run(main())


def test_cancelled_while_the_server_does_not_answer(postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The task ends after a while, and the next operation gets another connection."""
    monkeypatch.setattr("rota.engines.base.driving._PATIENCE", 0.2)

    async def main() -> None:
        async with rota.aopen(postgres_url, pool_size=1, notify=False) as store:
            queue = store.queue("mail")
            with psycopg.connect(postgres_url) as blocker:
                blocker.execute("LOCK TABLE rota.jobs IN ACCESS EXCLUSIVE MODE")
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0.1):
                        await queue.enqueue("first")
            await queue.enqueue("second")

    asyncio.run(main())


def test_end_of_the_loop_releases_claims(postgres_url: str) -> None:
    """``asyncio.run`` cancels the tasks that are left."""

    async def main() -> None:
        store = await rota.aopen(postgres_url)
        await store.queue("mail").enqueue_many(range(3))
        tasks.append(asyncio.create_task(store.queue("mail").claim_batch("worker", 3)))
        await asyncio.sleep(0)
        stores.append(store)

    tasks: list[Any] = []
    stores: list[Any] = []
    asyncio.run(main())
    asyncio.run(stores[0].close())

    assert tasks[0].cancelled()
    with rota.open(postgres_url) as store:
        assert len(store.queue("mail").claim_batch("worker", 9)) == 3


def test_network_that_breaks_during_an_operation(postgres_url: str) -> None:
    async def main() -> None:
        with proxy(postgres_url) as network:
            async with rota.aopen(network.url, notify=False) as store:
                await store.queue("mail").enqueue("first")
                network.silent = True
                task = asyncio.create_task(store.queue("mail").enqueue("second"))
                await asyncio.sleep(0.05)
                network.cut()
                with pytest.raises(OutcomeUnknown):
                    await task

    asyncio.run(main())


def test_closing_ends_waiting_tasks(postgres_url: str) -> None:
    async def main() -> None:
        store = await rota.aopen(postgres_url, pool_size=1)
        tasks = [asyncio.create_task(store.queue("mail").claim_one("worker", wait=60)) for _ in range(20)]
        await asyncio.sleep(0.1)
        await store.close()
        results = await asyncio.gather(*tasks, return_exceptions=True)
        assert {type(result) for result in results} == {StoreClosed}

    asyncio.run(main())
