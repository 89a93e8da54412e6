"""Eager mode, which runs each job inside its enqueue."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from datetime import datetime
from typing import Any

import pytest

import rota


def test_eager_mode_runs_each_job_inside_its_enqueue(app: rota.App) -> None:
    events: list[Any] = []
    app.queue("default", rate="1/h")

    @app.resource
    def pool() -> Iterator[str]:
        events.append("opened")
        yield "pool"

    @app.task
    def child() -> None:
        events.append("child")
        raise ValueError

    @app.task
    def parent() -> None:
        child.using(delay=3600).enqueue()
        events.append(pool())

    with app.testing(eager=True) as jobs:
        parent.enqueue()
        assert events == ["opened", "child", "child", "child", "pool"]
        assert [job.name for job in jobs.records("dead")] == ["child"]
    with app.testing(eager=True, raises=True), pytest.raises(ValueError):
        child.enqueue()
    with app.testing() as jobs:
        child.enqueue()
        assert jobs.enqueued() == [child.item()]


def test_eager_mode_waits_for_the_commit(app: rota.App) -> None:
    seen: list[int] = []

    @app.task
    def count_down(number: int) -> None:
        seen.append(number)
        if number:
            count_down.enqueue(number - 1)

    with app.testing(eager=True):
        with app.store.transaction() as tx:
            count_down.using(tx=tx).enqueue(7)
            tx.rollback()
        with app.store.transaction() as tx:
            count_down.using(tx=tx).enqueue(200)
            assert seen == []
    assert seen == list(range(200, -1, -1))


def test_eager_mode_in_async_code(app: rota.App) -> None:
    seen: list[int] = []

    @app.task
    async def count_down(number: int) -> None:
        seen.append(number)
        if number == 2:
            await count_down.aenqueue(1)
        elif number == 1:
            count_down.enqueue(0)

    async def view() -> None:
        await count_down.aenqueue(2)
        count_down.enqueue(2)

    with app.testing(eager=True, raises=True):
        asyncio.run(view())
    assert seen == [2, 1, 0] * 2


def test_eager_mode_refuses_the_times_that_production_refuses() -> None:
    app = rota.App()

    @app.task
    def remind() -> None: ...

    with app.testing(eager=True), pytest.raises(ValueError, match="naive datetime"):
        remind.using(run_at=datetime(2030, 1, 31)).enqueue()
