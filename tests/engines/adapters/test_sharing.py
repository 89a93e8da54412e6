"""Several threads or asyncio tasks that use one connection of the caller."""

from __future__ import annotations

import asyncio
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import rota


def test_a_failure_undoes_nothing_of_another_thread(tmp_path: Path) -> None:
    """X4: all that returned an id is committed."""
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

        found = list(threads.map(enqueue, range(90)))
        connection.commit()
        assert {job.id for job in queue.jobs()} == {first, *filter(None, found)}
        assert queue.stats().pending == 31


def test_a_failure_undoes_nothing_of_another_task(tmp_path: Path) -> None:
    """X4: all that returned an id is committed."""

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
            found = await asyncio.gather(*calls, return_exceptions=True)
        await engine.dispose()
        return found

    async def main() -> None:
        async with rota.aopen(f"sqlite:///{tmp_path}/rota.db") as store:
            found = await enqueue_all(store)
            assert [isinstance(one, rota.DuplicateJob) for one in found] == [number % 3 > 0 for number in range(30)]
            stored = [job.id for job in await store.queue("mails").jobs(limit=100)]
            assert stored[1:] == [one for one in found if isinstance(one, int)]

    asyncio.run(main())
