"""A workflow goes on when its children end, without waiting for a poll. Contract: X7."""

from __future__ import annotations

import time
from typing import Any

import pytest

import rota
from rota.utils.notifier import queue_address
from rota.worker.service import CallbackWaiter
from support.wait import FOREVER, WAIT_TIMEOUT
from support.workers import MEMORY


@pytest.fixture(autouse=True)
def without_periodic_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rota.worker.poller.POLL_INTERVAL", FOREVER)


def family(store: rota.Store, child_queue: str, concurrency: int) -> tuple[rota.App, Any]:
    """Return an app, and its workflow that gathers children round after round."""
    app = rota.App(store)
    app.queue(child_queue, concurrency=concurrency)

    @app.task(name="child", queue=child_queue)
    def child(seconds: float, fails: bool) -> None:
        time.sleep(seconds)
        if fails:
            raise rota.Fail("no luck")

    @app.task(name="parent", keep_done=60)
    def parent(rounds: int, size: int, seconds: float) -> str:
        for number in range(rounds):
            children = [child.item(seconds, number == 1)] * size
            rota.current_job().gather(f"round-{number}", children, errors="return")
        return "done"

    return app, parent


@pytest.mark.parametrize(("child_queue", "concurrency"), [("default", 1), ("default", 5), ("other", 1), ("other", 5)])
def test_the_last_child_wakes_its_parent(store: rota.Store, running: Any, child_queue: str, concurrency: int) -> None:
    """The children outlast the polls that follow a claim, so only a wake-up can bring the parent back."""
    app, parent = family(store, child_queue, concurrency)
    running(app)
    assert parent.enqueue(rounds=2, size=1, seconds=0.15).get(wait=WAIT_TIMEOUT) == "done"


@MEMORY
def test_a_large_gather_lets_the_workers_of_its_parent_sleep(store: rota.Store, running: Any) -> None:
    (app, parent), wakeups = family(store, "other", 10), list[None]()
    store.session.notifier.add(CallbackWaiter(queue_address("default"), lambda: wakeups.append(None)))
    running(app)
    assert parent.enqueue(rounds=1, size=100, seconds=0.06).get(wait=WAIT_TIMEOUT) == "done"
    assert len(wakeups) <= 2 + 2 * 10  # The parent's enqueue and release, and the last children.
