"""What jobs leave on Django's connections. Contract: X4."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from asgiref.sync import sync_to_async
from django.test.utils import CaptureQueriesContext, override_settings

from support.wait import until

from .project import Project


def test_an_asyncio_task_that_outlives_its_job_keeps_a_connection_only_until_it_ends(site: Project) -> None:
    has_ended, tasks, used = asyncio.Event(), [], []

    @sync_to_async
    def query() -> None:
        site.execute("SELECT 1")
        used.append((site.connection, site.connection.connection))

    async def later() -> None:
        await has_ended.wait()
        await query()
        await query()

    @site.app.task
    async def work() -> None:
        await query()
        tasks.append(asyncio.create_task(later()))

    async def main() -> None:
        await site.app.adrain()
        has_ended.set()
        await tasks[0]

    work.enqueue()
    asyncio.run(main())

    assert used[0] != used[1] == used[2]
    until(lambda: all(wrapper.connection is None for wrapper, _ in used))


@pytest.mark.parametrize("run", ["worker", "drain"])
def test_a_job_sees_only_its_own_logged_queries(site: Project, run: str) -> None:
    @site.app.task
    def work() -> int:
        site.execute("SELECT 1")
        return len(site.connection.queries)

    results = [work.enqueue() for _ in range(3)]
    with override_settings(DEBUG=True):
        site.app.run(burst=True, concurrency=1) if run == "worker" else site.app.drain()

    assert [result.get(wait=0) for result in results] == [1, 1, 1]


def test_a_test_can_count_the_queries_of_a_drain(site: Project) -> None:
    work: Any = site.app.task(name="work")(lambda: site.execute("SELECT 1"))
    work.enqueue()
    work.enqueue()

    with CaptureQueriesContext(site.connection) as queries:  # As `assertNumQueries` does.
        site.app.drain()

    assert len(queries) == 2
