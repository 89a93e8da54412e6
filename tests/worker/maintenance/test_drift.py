"""A worker says when it does not run what the code declares. Contract: K17."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from typing import Any

import pytest

import rota
from rota.model import rules
from rota.testing import ManualClock
from rota.worker.maintenance import drift
from support.wait import WAIT_TIMEOUT, until
from support.workers import MEMORY, WorkerThread, logged

pytestmark = MEMORY

EVERY = 6
CELL = """
@app.task
def price() -> int:
    return {}

@app.handler("orders")
def handle(job): ...
"""


class Fleet:
    """Makes the apps of several releases, whose schedules differ in their arguments."""

    def __init__(self, store: rota.Store, clock: ManualClock) -> None:
        self._store = store
        self._clock = clock
        self._runs: list[list[str]] = []

    def app(self, *teams: str) -> rota.App:
        app = rota.App(self._store)
        app.on_enqueue(lambda spec: spec.headers.update(trace=secrets.token_hex()))

        @app.task
        def digest(teams: list[str]) -> None:
            self._runs.append(teams)

        app.schedule(EVERY, digest.item(list(teams)))
        return app

    def tick(self, times: int, *teams: str) -> None:
        """Let the schedule fire, once it has these arguments."""
        until(lambda: (stored := self._store.schedules.get("digest")) and stored.item.payload == {"teams": list(teams)})
        for _ in range(times):
            self._runs.clear()
            self._clock.advance(EVERY)
            until(lambda: self._runs)


@pytest.fixture
def fleet(manual_store: rota.Store, clock: ManualClock) -> Fleet:
    return Fleet(manual_store, clock)


def test_schedule_that_an_operator_has_replaced_stays_and_is_logged_once(
    fleet: Fleet, manual_store: rota.Store, running: Callable[..., WorkerThread], caplog: pytest.LogCaptureFixture
) -> None:
    running(fleet.app("new"))
    fleet.tick(1, "new")
    until(manual_store.workers)

    manual_store.schedules.put("digest", EVERY, rota.JobSpec({"teams": ["other"]}, name="digest"))
    fleet.tick(5, "other")

    assert [record.schedule for record in logged(caplog, "schedule_differs")] == ["digest"]
    fleet.app("new").run(burst=True, signals=False)
    fleet.tick(3, "new")
    assert len(logged(caplog, "schedule_differs")) == 1


def test_same_schedule_with_other_headers_or_order_is_not_logged(
    fleet: Fleet,
    running: Callable[..., WorkerThread],
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(drift, "ROLLOUT_TIME", 1)
    running(fleet.app("a", "b"))
    fleet.tick(1, "a", "b")

    running(fleet.app("b", "a"))  # As a set may be stored.
    fleet.tick(4, "b", "a")

    assert not logged(caplog, "schedule_differs")


def test_rolling_deployment_is_only_logged_if_it_never_ends(
    fleet: Fleet,
    manual_store: rota.Store,
    running: Callable[..., WorkerThread],
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    running(fleet.app("old"))
    fleet.tick(1, "old")
    running(fleet.app("new"))
    until(lambda: len(manual_store.workers()) == 2)

    fleet.tick(4, "new")
    assert not logged(caplog, "schedule_differs")

    monkeypatch.setattr(rules, "LOST_AFTER", drift.ROLLOUT_TIME)
    monkeypatch.setattr(drift, "ROLLOUT_TIME", 1)
    fleet.tick(2, "new")
    assert len(until(lambda: logged(caplog, "schedule_differs"))) == 1


def test_task_is_logged_once_if_it_is_defined_again_while_the_worker_runs(
    store: rota.Store, caplog: pytest.LogCaptureFixture
) -> None:
    app = rota.App(store)
    notebook: dict[str, Any] = {"__name__": "notebook", "app": app}
    for price in 0, 1:
        exec(CELL.format(price), notebook)
    worker = WorkerThread(app)
    app.task(notebook["price"].__wrapped__)
    app.handler("orders")(notebook["handle"])
    assert not logged(caplog, "task_redefined")

    for price in 2, 3:
        exec(CELL.format(price), notebook)

    assert [record.task for record in logged(caplog, "task_redefined")] == ["price", "handle"]
    worker.stop()
    caplog.clear()
    exec(CELL.format(4), notebook)
    result = notebook["price"].enqueue()
    app.run(burst=True, signals=False)
    assert result.get(wait=WAIT_TIMEOUT) == 4
    assert not logged(caplog, "task_redefined")
