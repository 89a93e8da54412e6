"""Batches of tasks."""

from __future__ import annotations

import asyncio
import math
from typing import Any

import pytest

import rota


@pytest.fixture
def ran(app: rota.App) -> list[Any]:
    """The arguments that the tasks received."""
    ran: list[Any] = []

    @app.task(queue="imports", max_attempts=math.inf)
    def import_row(row: int) -> None:
        ran.append(row)

    @app.task(queue="reports", max_attempts=math.inf)
    def summarize(name: str) -> None:
        ran.append(name)

    return ran


def item(app: rota.App, name: str, *arguments: Any) -> rota.JobSpec[Any]:
    return app.by_name(name).item(*arguments)


def test_the_callback_runs_after_all_members(app: rota.App, jobs: Any, ran: list[Any]) -> None:
    batch = app.start_batch(
        [item(app, "import_row", row) for row in range(3)], then=item(app, "summarize", "all"), name="import-42"
    )
    assert {job.max_attempts for job in jobs.records()} == {None}

    assert app.drain() == 4

    assert ran == [0, 1, 2, "all"]
    assert [stored.id for stored in app.store.batches("import-42")] == [batch.id]


def test_async_batches(app: rota.App, jobs: Any, ran: list[Any]) -> None:
    async def run() -> None:
        batch = await app.astart_batch([item(app, "import_row", 1)], then=item(app, "summarize", "all"))
        assert (await batch.stats()).open == 1
        assert await app.adrain() == 2

    asyncio.run(run())

    assert ran == [1, "all"]


def test_drain_completes_batches_acked_in_transactions(app: rota.App, jobs: Any, ran: list[Any]) -> None:
    """Each transaction ends one job while the others are live."""

    @app.task(queue="payments")
    def pay(row: int) -> None:
        with app.store.transaction() as tx:
            assert rota.current_job().ack(tx=tx)

    app.start_batch([pay.item(row) for row in range(3)], then=item(app, "summarize", "all"))

    assert app.drain() == 4
    assert ran == ["all"]


def test_drain_settles_a_batch_with_an_expired_member(app: rota.App, jobs: Any, ran: list[Any]) -> None:
    expiring = app.by_name("import_row").using(expires=60)
    app.start_batch([expiring.item(1)], then=item(app, "summarize", "all"), when="settled")
    jobs.clock.advance(61)

    assert app.drain() == 1
    assert ran == ["all"]


def test_members_must_share_a_queue(app: rota.App, jobs: Any, ran: list[Any]) -> None:
    row, summary = item(app, "import_row", 1), item(app, "summarize", "all")

    with pytest.raises(ValueError, match="got items for 'imports' and 'reports'"):
        app.start_batch([row, summary], then=summary)
    with pytest.raises(TypeError, match=r"task\.item"):
        app.start_batch([1], then=summary)  # type: ignore[list-item]
    with pytest.raises(TypeError, match="then"):
        app.start_batch([row], then=1)  # type: ignore[arg-type]

    assert jobs.records() == []


def test_a_callback_may_be_the_first_job_of_an_ordered_queue(app: rota.App, jobs: Any, ran: list[Any]) -> None:
    app.queue("reports", ordered=True)
    summarize = app.by_name("summarize")

    app.start_batch([], then=summarize.using(group="ada").item("all"))

    assert app.drain() == 1


def test_testing_deletes_batches_afterwards(app: rota.App, url: str, ran: list[Any]) -> None:
    for _ in range(2):
        with app.testing(url) as jobs:
            app.start_batch([item(app, "import_row", 1)], then=item(app, "summarize", "all"))
            app.start_batch([], then=item(app, "summarize", "all"))
            assert len(jobs.records()) == 2


def test_only_a_settled_callback_runs_after_a_failure_and_it_can_count_them(app: rota.App, jobs: Any) -> None:
    reports = []

    @app.task(max_attempts=1)
    def divide(number: int) -> float:
        assert rota.current_job().batch is None
        return 1 / number

    @app.task
    def report() -> None:
        batch = rota.current_job().batch
        reports.append((batch.name, batch.stats().done, batch.stats().dead))

    items = [divide.item(number) for number in range(3)]
    app.start_batch(items, then=report.item(), name="default")
    asyncio.run(app.astart_batch(items, then=report.item(), name="async default"))
    app.start_batch(items, then=report.item(), name="settled", when="settled")
    app.drain(raises=False)

    assert reports == [("settled", 2, 1)]
