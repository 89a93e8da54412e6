"""The last release's workers and producers keep working through a migration, and then beside new ones."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import rota
from support.wait import WAIT_TIMEOUT, until
from support.workers import is_empty

from .fleet import NEW, OLD, Fleet

WORKER = ("-m", "rota", "worker", "shop", "--quiet")


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
def test_no_job_is_lost_repeated_or_reordered(fleet: Fleet) -> None:
    assert fleet.start(OLD, "-m", "rota", "migrate").wait(WAIT_TIMEOUT) == 0
    old_worker, producers = fleet.start(OLD, *WORKER), [fleet.start(OLD, "shop.py", "ada")]
    fleet.wait_for_work(OLD, "ada")

    assert fleet.start(NEW, "-m", "rota", "migrate").wait(WAIT_TIMEOUT) == 0
    producers += [fleet.start(NEW, "shop.py", "bob"), fleet.start(OLD, "shop.py", "cy")]
    fleet.wait_for_work(OLD, "bob")

    new_worker = fleet.start(NEW, *WORKER)
    for version in NEW, OLD:
        for tenant in "ada", "bob", "cy":
            fleet.wait_for_work(version, tenant)

    # A rollback: a new process of the old version finishes the work.
    fleet.start(OLD, *WORKER)
    for worker in new_worker, old_worker:
        worker.terminate()
        assert worker.wait(WAIT_TIMEOUT) == 0
    fleet.wait_for_work(OLD, "bob")
    (fleet.folder / "stop").touch()
    assert [producer.wait(WAIT_TIMEOUT) for producer in producers] == [0, 0, 0]
    with rota.open(fleet.url) as store:
        until(lambda: is_empty(store.queue("ledger")))
        assert store.queue("ledger").stats().dead == 0

    for tenant in "ada", "bob", "cy":
        count = int((fleet.folder / f"{tenant}.count").read_text())
        expected = [f"{number}{part}" for number in range(count) for part in ("a" if number % 5 else "ab")]
        assert [event for _, owner, event in fleet.events() if owner == tenant] == expected


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
@pytest.mark.parametrize(("parent", "children"), [(OLD, NEW), (NEW, OLD)])
def test_a_parent_is_woken_by_the_other_version(fleet: Fleet, parent: str, children: str) -> None:
    shutil.copy(Path(__file__).with_name("orders.py"), fleet.folder)
    for version, *arguments in [
        (OLD, "-m", "rota", "migrate"),
        (NEW, "-m", "rota", "migrate"),
        (parent, "orders.py", "start", "parents"),
        (children, "orders.py", "children"),
    ]:
        assert fleet.start(version, *arguments).wait(WAIT_TIMEOUT) == 0

    with rota.open(fleet.url) as store:
        queue = store.queue("parents")
        assert [job.name for job in queue.peek()] == ["total"]
        assert fleet.start(children, "orders.py", "parents").wait(WAIT_TIMEOUT) == 0
        assert [job.result for job in queue.jobs()] == [6]


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
def test_an_old_worker_obeys_the_pause_of_the_store(fleet: Fleet) -> None:
    """Contract: L13, R7."""
    assert fleet.start(NEW, "-m", "rota", "migrate").wait(WAIT_TIMEOUT) == 0
    fleet.start(OLD, *WORKER)
    with rota.open(fleet.url) as store:
        until(store.workers)
        store.configure("ledger", group="ada", rate="1000/s")
        fleet.start(OLD, "shop.py", "ada")
        fleet.wait_for_work(OLD, "ada")
        store.pause(wait=True)
        count, pending = len(fleet.events()), store.queue("ledger").stats().pending
        until(lambda: store.queue("ledger").stats().pending >= pending + 10)
        assert len(fleet.events()) == count
        store.resume()
        fleet.wait_for_work(OLD, "ada")
