"""Threads and asyncio tasks that share one application connection."""

from __future__ import annotations

import asyncio
import itertools
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import pytest
from sqlalchemy import event
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import rota


def test_a_failure_does_not_roll_back_other_threads(tmp_path: Path) -> None:
    """Contract: X4. Every enqueue that returned an ID is committed."""
    connection = sqlite3.connect(tmp_path / "rota.db", check_same_thread=False)
    with rota.open(f"sqlite:///{tmp_path}/rota.db") as store, closing(connection), ThreadPoolExecutor(8) as threads:
        queue = store.queue("mails")
        first = queue.enqueue("first", unique_key="taken")

        def enqueue(number: int) -> int | None:
            if not number % 3:
                return queue.enqueue(number, group="ada", tx=connection)
            with pytest.raises(rota.DuplicateJob):
                queue.enqueue(number, group="ada", tx=connection, unique_key="taken", on_conflict="raise")
            return None

        results = list(threads.map(enqueue, range(90)))
        connection.commit()
        assert {job.id for job in queue.jobs()} == {first, *filter(None, results)}
        assert queue.stats().pending == 31


def test_a_failure_does_not_roll_back_other_tasks(tmp_path: Path) -> None:
    """Contract: X4. Every enqueue that returned an ID is committed."""

    async def enqueue_all(store: rota.AsyncStore) -> list[int | BaseException]:
        queue, engine = store.queue("mails"), create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/rota.db")
        await queue.enqueue("first", unique_key="taken")
        async with AsyncSession(engine) as session, session.begin():
            calls = [
                queue.enqueue(
                    number,
                    group="ada",
                    tx=session,
                    **{"unique_key": "taken", "on_conflict": "raise"} if number % 3 else {},
                )
                for number in range(30)
            ]
            results = await asyncio.gather(*calls, return_exceptions=True)
        await engine.dispose()
        return results

    async def main() -> None:
        async with rota.aopen(f"sqlite:///{tmp_path}/rota.db") as store:
            results = await enqueue_all(store)
            assert [isinstance(result, rota.DuplicateJob) for result in results] == [
                number % 3 > 0 for number in range(30)
            ]
            stored = [job.id for job in await store.queue("mails").jobs(limit=100)]
            assert stored[1:] == [result for result in results if isinstance(result, int)]

    asyncio.run(main())


def test_a_cancelled_enqueue_stays_cancelled_at_every_statement(tmp_path: Path) -> None:
    """SQLAlchemy invalidates the connection of a cancelled statement."""

    async def cancel_at(store: rota.AsyncStore, number: int) -> bool:
        """Return whether the enqueue has that many statements."""
        engine, statements = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/rota.db"), itertools.count(1)
        event.listen(
            engine.sync_engine, "before_cursor_execute", lambda *_: next(statements) == number and request.cancel()
        )

        async def enqueue() -> None:
            async with AsyncSession(engine) as session, session.begin():
                await store.queue("mails").enqueue(number, tx=session)

        request = asyncio.create_task(enqueue())
        with suppress(asyncio.CancelledError):
            await request
        await engine.dispose()
        return request.cancelled()

    async def main() -> None:
        async with rota.aopen(f"sqlite:///{tmp_path}/rota.db") as store:
            number = 1
            while await cancel_at(store, number):
                number += 1
            assert number > 5
            assert [job.payload for job in await store.queue("mails").jobs()] == [number]

    asyncio.run(main())


def test_a_larger_bulk_enqueue_needs_no_more_async_statements(tmp_path: Path) -> None:
    """Each statement waits for the event loop's other tasks, while it holds the write lock."""

    async def count_statements(jobs: int) -> int:
        engine, statements = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/{jobs}.db"), []
        event.listen(engine.sync_engine, "before_cursor_execute", lambda *args: statements.append(args))
        async with rota.aopen(f"sqlite:///{tmp_path}/{jobs}.db") as store, engine.begin() as connection:
            await store.queue("mails").enqueue_many(list(range(jobs)), tx=connection)
        await engine.dispose()
        return len(statements)

    assert asyncio.run(count_statements(500)) == asyncio.run(count_statements(100))
