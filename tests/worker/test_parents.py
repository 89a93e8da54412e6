"""A workflow goes on when its children end, without waiting for a poll. Contract: X7."""

from __future__ import annotations

import time
from typing import Any

import pytest

import rota
from rota.model.checkpoints import PARENT_HEADER, parent_of
from rota.utils.notifier import queue_address
from rota.worker.poller import Poller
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
    assert len(wakeups) < 30  # The queue runs dry with up to 20 children running or prefetched.


@MEMORY
def test_the_wake_up_reaches_another_worker_when_a_poll_finds_the_queue_empty(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    (app, parent), (child_app, _) = family(store, "other", 1), family(store, "other", 1)
    ready_queues = Poller.ready_queues

    def poll_first(poller: Poller) -> list[str]:
        if "other" in poller._queues:
            time.sleep(0.2)  # Lets the settlement overtake the fetcher.
            poller._poll_at["other"] = 0
        return ready_queues(poller)

    monkeypatch.setattr(Poller, "ready_queues", poll_first)
    running(app, queues=["default"])
    running(child_app, queues=["other"])
    assert parent.enqueue(rounds=1, size=1, seconds=0).get(wait=WAIT_TIMEOUT) == "done"


@pytest.mark.parametrize("header", ["", "0 1", "0 x q", f"0 {'9' * 5_000} q", "0 1 \ud800"], ids=range(5))
def test_a_header_that_could_name_no_job_is_ignored(header: str) -> None:
    assert parent_of({PARENT_HEADER: header}) is None
