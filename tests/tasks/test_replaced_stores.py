"""Inside `app.testing()`, a handle that was made earlier cannot change the real store."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import rota

CHANGES: dict[str, Callable[[Any, Any], object]] = {
    "enqueue": lambda store, job: store.queue().enqueue(1),
    "publish": lambda store, job: store.transport().publish("group", 1),
    "async publish": lambda store, job: asyncio.run(store.as_async().transport().publish("group", 1)),
    "claim": lambda store, job: store.queue().claim_one(),
    "ack": lambda store, job: job.ack(),
    "purge": lambda store, job: store.queue().purge(),
    "pause": lambda store, job: store.queue().pause(),
    "schedule": lambda store, job: store.schedules.put("report", "@daily", rota.JobSpec(1)),
    "transaction": lambda store, job: store.transaction().__enter__(),
}


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/real.db"


@pytest.fixture
def app(url: str) -> Iterator[rota.App]:
    with closing(rota.App(url)) as app:
        yield app


def refused() -> Any:
    return pytest.raises(RuntimeError, match=r"a test has replaced the store .*real\.db.*inside the function")


@pytest.mark.parametrize("name", CHANGES)
def test_an_early_handle_only_reads(app: rota.App, name: str) -> None:
    store = app.store
    store.queue().enqueue_many(["claimed", "waiting"])
    job = store.queue().claim_one()
    with app.testing():
        with refused():
            CHANGES[name](store, job)
        assert [record.state for record in store.queue().jobs()] == ["processing", "pending"]
    assert store.queue().enqueue("after the test")


def test_a_store_from_before_bind_is_protected_too(app: rota.App) -> None:
    with app.store as real:
        app.bind("memory://")
        with app.testing():
            with app.testing(), refused():
                real.queue().enqueue(1)
            with refused():
                real.queue().enqueue(1)


def test_a_librarys_store_is_protected_too(app: rota.App) -> None:
    project = rota.App("memory://")
    with app.store as real:
        project.include(app)
        for tested in (project, app):
            with tested.testing(), refused():
                real.queue().enqueue(1)


def test_an_early_handle_works_if_the_test_uses_its_store(app: rota.App, url: str) -> None:
    early = app.store.queue()
    with app.testing(url) as jobs:
        early.enqueue(1)
        assert len(jobs.records()) == 1


def test_other_stores_stay_writable(app: rota.App, url: str) -> None:
    tested = rota.App("memory://")
    in_memory, of_another_app = tested.store.queue(), app.store.queue()
    with tested.testing(), rota.open(url) as own:
        assert all(queue.enqueue(1) for queue in (in_memory, of_another_app, own.queue()))
