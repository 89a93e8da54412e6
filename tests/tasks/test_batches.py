"""Batches of tasks."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

import rota


@pytest.fixture
def ran(app: rota.App) -> list[Any]:
    """What the tasks have been called with."""
    ran: list[Any] = []

    @app.task(queue="imports", max_attempts=None)
    def import_row(row: int) -> None:
        ran.append(row)

    @app.task(queue="reports", max_attempts=None)
    def summarize(name: str) -> None:
        ran.append(name)

    return ran


def item(app: rota.App, name: str, *arguments: Any) -> rota.JobSpec[Any]:
    task = app._registry.find(name)
    assert task is not None
    return task.task.item(*arguments)


def test_a_task_follows_the_jobs_of_a_batch(app: rota.App, jobs: Any, ran: list[Any]) -> None:
    batch = app.enqueue_batch(
        [item(app, "import_row", row) for row in range(3)], then=item(app, "summarize", "all"), name="import-42"
    )
    assert {job.max_attempts for job in jobs.records()} == {None}

    assert app.drain() == 4

    assert ran == [0, 1, 2, "all"]
    assert [found.id for found in app.store.batches("import-42")] == [batch.id]


def test_the_same_with_asyncio(app: rota.App, jobs: Any, ran: list[Any]) -> None:
    async def run() -> None:
        batch = await app.aenqueue_batch([item(app, "import_row", 1)], then=item(app, "summarize", "all"))
        assert (await batch.stats()).open == 1
        assert await app.adrain() == 2

    asyncio.run(run())

    assert ran == [1, "all"]


def test_a_drain_finds_callbacks_that_transactions_have_left_open(app: rota.App, jobs: Any, ran: list[Any]) -> None:
    """Each transaction ends one job while the others are live."""

    @app.task(queue="payments")
    def pay(row: int) -> None:
        with app.store.transaction() as tx:
            assert rota.current_job().ack(tx=tx)

    app.enqueue_batch([pay.item(row) for row in range(3)], then=item(app, "summarize", "all"))

    assert app.drain() == 4
    assert ran == ["all"]


def test_a_drain_ends_a_batch_whose_job_has_expired(app: rota.App, jobs: Any, ran: list[Any]) -> None:
    expiring = app._registry.find("import_row")
    assert expiring is not None
    app.enqueue_batch([expiring.task.using(expires=60).item(1)], then=item(app, "summarize", "all"))
    jobs.clock.advance(61)

    assert app.drain() == 1
    assert ran == ["all"]


def test_a_batch_refuses_jobs_of_several_queues(app: rota.App, jobs: Any, ran: list[Any]) -> None:
    row, summary = item(app, "import_row", 1), item(app, "summarize", "all")

    with pytest.raises(ValueError, match="got items for 'imports' and 'reports'"):
        app.enqueue_batch([row, summary], then=summary)
    with pytest.raises(TypeError, match=r"task\.item"):
        app.enqueue_batch([1], then=summary)  # type: ignore[list-item]
    with pytest.raises(TypeError, match="then"):
        app.enqueue_batch([row], then=1)  # type: ignore[arg-type]

    assert jobs.records() == []


def test_a_callback_may_be_the_first_job_of_an_ordered_queue(app: rota.App, jobs: Any, ran: list[Any]) -> None:
    app.queue("reports", ordered=True)
    summarize = app._registry.find("summarize")
    assert summarize is not None

    app.enqueue_batch([], then=summarize.task.using(group="ada").item("all"))

    assert app.drain() == 1


def test_a_test_leaves_no_callbacks(app: rota.App, url: str, ran: list[Any]) -> None:
    for _ in range(2):
        with app.testing(url) as jobs:
            app.enqueue_batch([item(app, "import_row", 1)], then=item(app, "summarize", "all"))
            app.enqueue_batch([], then=item(app, "summarize", "all"))
            assert len(jobs.records()) == 2
