"""Workers restore their declarations after the store has lost its data. Contract: K9."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import rota
from rota.worker.maintenance import reporter
from support.valkey import Server
from support.wait import FOREVER, until
from support.workers import logged


@pytest.fixture
def server() -> Iterator[Server]:
    with closing(Server()) as server:
        yield server


@pytest.fixture
def app(server: Server, running: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[rota.App]:
    """An app whose worker has stored its declarations."""
    monkeypatch.setattr(reporter, "INTERVAL", 0.02)
    with closing(rota.App(server.url())) as app:
        app.store.set_limit("api", rate="5/s")
        app.queue("limited", max_running=1, limits=["api"])
        app.queue("ordered", ordered=True, partitions=2, on_dead="pause")

        @app.task(keep_done=60)
        def tick() -> None: ...

        app.schedule("@yearly", tick.item(), name="yearly")
        app.schedule(1, tick.item(), name="often")
        worker = running(app)
        until(lambda: len(app.store.schedules.list()) == 2)
        until(lambda: options(app, "limited").max_running and options(app, "ordered").on_dead == "pause")
        wait_for_reports(app)
        yield app
        worker.stop()


def options(app: rota.App, queue: str) -> Any:
    return app.store.session.engine.queue(queue, {}).options()


def wait_for_reports(app: rota.App) -> None:
    times: set[float] = set()
    until(lambda: times.update(worker.seen_at for worker in app.store.workers()) or len(times) > 3)


def test_declarations_return_after_the_server_comes_back_empty(app: rota.App, server: Server, caplog: Any) -> None:
    declared = [options(app, queue) for queue in ("limited", "ordered")]
    server.crash()
    server.start()

    until(lambda: app.store.queue().stats().done)

    assert [options(app, queue) for queue in ("limited", "ordered")] == declared
    assert [(limit.name, limit.rate) for limit in app.store.limits()] == [("api", "5/s")]
    assert len(app.store.schedules.list()) == 2
    assert len(logged(caplog, "store_reset")) == 1


def test_operators_removals_are_not_undone(app: rota.App) -> None:
    app.store.configure("limited", max_running=None)
    app.store.schedules.delete("yearly")

    wait_for_reports(app)

    assert options(app, "limited").max_running is None
    assert app.store.schedules.get("yearly") is None


def test_only_what_is_missing_is_restored(app: rota.App, server: Server) -> None:
    app.store.configure("limited", max_running=7, limits=None)
    app.store.set_limit("api", rate="9/s")
    app.store.schedules.put("yearly", "@monthly", rota.JobSpec("changed"))
    changed = app.store.schedules.get("yearly")
    app.store.schedules.delete("often")
    server.execute("DEL", "rota:{store}:worker_rows")

    until(lambda: app.store.schedules.get("often"))

    assert (options(app, "limited").max_running, list(options(app, "limited").limits)) == (7, ["api"])
    assert [limit.rate for limit in app.store.limits()] == ["9/s"]
    assert app.store.schedules.get("yearly") == changed


@pytest.mark.parametrize("partitions", [1, 2])
def test_ordered_is_restored_once_the_queue_is_empty(
    server: Server, running: Any, monkeypatch: pytest.MonkeyPatch, caplog: Any, partitions: int
) -> None:
    monkeypatch.setattr(reporter, "INTERVAL", 0.02)
    reporting, step = threading.Lock(), reporter.Reporter.step

    def locked_step(self: reporter.Reporter) -> float:
        with reporting:
            return step(self)

    monkeypatch.setattr(reporter.Reporter, "step", locked_step)
    with closing(rota.App(server.url())) as app, rota.open(server.url()) as producer:
        app.queue("orders", ordered=True, partitions=partitions, rate_per_group="100/s")
        app.task(name="apply", queue="orders")(lambda: None)
        worker = running(app)
        until(lambda: options(app, "orders").rate_per_group)
        wait_for_reports(app)
        with reporting:  # The producer must be there before the worker notices the loss.
            server.execute("FLUSHDB")
            job_id = producer.queue("orders").enqueue({}, name="apply", delay=FOREVER)
        until(lambda: logged(caplog, "restore_failed") and options(app, "orders").rate_per_group)
        wait_for_reports(app)
        producer.configure("orders", rate_per_group=None)
        assert not options(app, "orders").ordered

        assert producer.queue("orders").run_now(job_id)

        until(lambda: options(app, "orders").ordered)
        assert options(app, "orders").rate_per_group is None
        assert [len(logged(caplog, event)) for event in ("store_reset", "restore_failed")] == [1, 1]
        producer.configure("orders", ordered=False)
        wait_for_reports(app)
        assert not options(app, "orders").ordered
        worker.stop()
