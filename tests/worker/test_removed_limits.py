"""A limit that is deleted from the code is removed from the store. Contract: K17."""

from __future__ import annotations

import json
from typing import Any

import pytest

import rota
from rota.client import transfer
from rota.model.rows import WorkerReport
from rota.testing.clock import ManualClock
from rota.worker.maintenance import reporter
from support.wait import until

LIMITS = {"rate": "1/h", "max_running": 2, "max_running_per_group": 3, "rate_per_group": "5/m", "limits": ["api"]}


def release(store: rota.Store, **options: Any) -> rota.App:
    app = rota.App(store)
    app.queue("maps", **options)
    app.handler("maps")(lambda job: None)
    return app


def deploy(store: rota.Store, **options: Any) -> dict[str, Any]:
    """Run a worker whose code declares these options, and return the limits that are then in force."""
    release(store, **options).run(burst=True, signals=False)
    return {name: value for name, value in store.queue("maps").options().items() if name in LIMITS and value}


def test_each_deleted_limit_is_removed_before_the_first_claim(store: rota.Store) -> None:
    store.set_limit("api", max_running=5)
    assert deploy(store, **LIMITS).keys() == LIMITS.keys()
    assert deploy(store, rate="1/h").keys() == {"rate"}
    store.queue("maps").enqueue_many(range(5))

    assert deploy(store) == {}

    assert store.queue("maps").stats().pending == 0
    assert store.queues() == ["maps"]


@pytest.mark.parametrize("declared", [{}, {"max_running": 2}, {"max_running": 7}])
def test_a_limit_that_an_operator_has_set_stays(store: rota.Store, declared: dict[str, Any]) -> None:
    deploy(store, **declared)

    store.configure("maps", max_running=7)

    assert deploy(store) == {"max_running": 7}


def test_a_limit_that_differs_from_its_record_stays(store: rota.Store) -> None:
    deploy(store, max_running=2)

    store.session.engine.queue("maps", {}).configure({"max_running": 7})

    assert deploy(store) == {"max_running": 7}


def test_options_other_than_limits_stay(store: rota.Store) -> None:
    deploy(store, ordered=True, on_dead="pause", max_running_per_group=1)
    before = store.queue("maps").options()

    deploy(store)

    assert store.queue("maps").options() == before


def test_a_copy_knows_which_limits_the_code_declared(store: rota.Store) -> None:
    deploy(store, max_running=2)
    with rota.open("memory://") as target:
        transfer.copy(store.session.engine, target.session.engine)

        assert deploy(target) == {}


def test_a_rolling_deployment_removes_a_limit_when_the_last_old_worker_stops(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(reporter, "INTERVAL", 0.02)
    queue = store.queue("maps")
    old = running(release(store, max_running=2))
    until(lambda: store.workers() and queue.options()["max_running"] == 2)
    assert deploy(store) == {"max_running": 2}
    running(release(store))
    until(lambda: len(store.workers()) == 2)

    old.stop()

    until(lambda: queue.options()["max_running"] is None)
    assert "queue_option_differs" not in caplog.text


def test_a_crashed_worker_counts_as_declaring_until_it_is_lost(manual_store: rota.Store, clock: ManualClock) -> None:
    deploy(manual_store, max_running=2)
    about = json.dumps({"queues": ["maps"], "limits": {"maps": ["max_running"]}})
    manual_store.session.engine.monitoring.report(WorkerReport("crashed", about, ["maps"], []))
    clock.advance(30)
    assert deploy(manual_store) == {"max_running": 2}

    clock.advance(1)

    assert deploy(manual_store) == {}


def test_a_worker_that_was_overlooked_stores_its_limit_again(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(reporter, "INTERVAL", 0.02)
    caplog.set_level("INFO", "rota")
    queue = store.queue("maps")
    monkeypatch.setattr(store.session.engine.monitoring, "workers", lambda: (0, []))
    running(release(store, max_running=2))
    until(lambda: queue.options()["max_running"] == 2)

    until(lambda: deploy(store) is not None and "queue_limit_removed" in caplog.text)

    until(lambda: queue.options()["max_running"] == 2)
