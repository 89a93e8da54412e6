"""What a worker reports to its store."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

import rota
from rota.errors import EngineUnavailable, OutcomeUnknown
from rota.testing import ManualClock
from support.wait import WAIT_TIMEOUT, until
from support.workers import MEMORY, HandlerApp, WorkerProcess


@pytest.fixture(autouse=True)
def frequent_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every 10 milliseconds instead of every 10 seconds."""
    monkeypatch.setattr("rota.worker.maintenance.reporter.INTERVAL", 0.01)


def totals(store: rota.Store) -> dict[str | None, tuple[int, int, int]]:
    """Return the done, failed and retried counts per task."""
    collected: dict[str | None, tuple[int, int, int]] = {}
    for row in store.metrics(by_task=True):
        done, failed, retried = collected.get(row.name, (0, 0, 0))
        collected[row.name] = done + row.done, failed + row.failed, retried + row.retried
    return collected


def test_metrics_are_reported_per_task(store: rota.Store, running: Any) -> None:
    """Contract: W2."""
    app = rota.App(store)

    @app.task(max_attempts=2, backoff=0)
    def fails() -> None:
        raise ValueError("on purpose")

    @app.task
    def refuses() -> None:
        raise rota.Fail

    @app.task
    def ends_itself() -> None:
        assert rota.current_job().ack()

    @app.handler("plain")
    def handle(job: rota.Job) -> None:
        if job.payload is not None:
            assert getattr(job, job.payload)()

    app.enqueue_many([fails.item(), refuses.item(), ends_itself.item()])
    store.queue("plain", max_attempts=1).enqueue_many([None, "ack", "retry", "fail"])
    run = running(app)
    expected = {"fails": (0, 1, 1), "refuses": (0, 1, 0), "ends_itself": (1, 0, 0), None: (2, 2, 0)}
    until(lambda: totals(store) == expected)
    run.stop()
    assert store.workers() == []


def test_worker_reports_its_running_jobs_and_deregisters(store: rota.Store, running: Any) -> None:
    """Contract: W1, W3."""
    worker, may_end = HandlerApp(store), threading.Event()
    worker.handles("q", concurrency=2)(lambda payload: may_end.wait(WAIT_TIMEOUT))
    ids = store.queue("q").enqueue_many(range(5))

    run = running(worker)
    until(lambda: any(row.busy == 2 for row in store.workers()))
    (seen,) = store.workers()

    assert {(job.id, job.queue) for job in seen.running} == {(job_id, "q") for job_id in ids[:2]}
    assert (seen.queues, seen.concurrency, seen.lost) == (["q"], 2, False)
    assert store.metrics("q")
    may_end.set()
    run.stop()
    assert store.workers() == []


def test_unrunnable_jobs_are_reported_after_repeated_releases(manual_store: rota.Store, running: Any) -> None:
    """Contract: W1."""
    app, queue = rota.App(manual_store), manual_store.queue("q")
    app.task(queue="q", name="known")(lambda: None)
    queue.enqueue_many([rota.JobSpec({"extra": 1}, name=name) for name in ("refund", "known", "new")])
    for _ in range(2):
        assert all(job.release() for job in queue.claim_batch("other worker", 2))

    run = running(app)

    until(lambda: [worker.unknown for worker in manual_store.workers()] == [[("q", "refund")]])
    until(lambda: [worker.unreadable for worker in manual_store.workers()] == [[("q", "known")]])
    run.stop()


def test_job_that_lost_its_worker_is_logged_and_counted_once(
    manual_store: rota.Store, clock: ManualClock, running: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """Contract: Q4, L6, W2."""
    queue = manual_store.queue("q", max_attempts=1, on_dead="pause")
    queue.enqueue_many([rota.JobSpec("lost", group="ada", name="send"), "fails"])
    lost, failing = queue.claim_batch("lost worker", 2, visibility=30)
    clock.advance(20)
    assert failing.retry("an error that its worker has logged")
    worker = HandlerApp(manual_store)
    worker.task(name="send", queue="q")(lambda: None)
    run = running(worker)
    clock.advance(20)
    until(lambda: queue.stats().dead == 2)

    until(lambda: totals(manual_store) == {"send": (0, 1, 0)})
    run.stop()
    assert totals(manual_store) == {"send": (0, 1, 0)}

    warnings = [log.__dict__ for log in caplog.records if log.levelname != "INFO"]
    assert [log["event"] for log in warnings] == ["job_dead", "group_paused"]
    for log in warnings:
        assert (log["queue"], log["job_id"], log["job_name"], log["group"]) == ("q", lost.id, "send", "ada")


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql"], indirect=True)
def test_killed_worker_is_listed_as_lost(url: str, start: Callable[..., WorkerProcess]) -> None:
    """Contract: W1."""
    program = start("async", 0, None)
    with rota.open(url) as store:
        (worker,) = until(store.workers)
        program.kill()
        assert [row.id for row in store.workers()] == [worker.id]
    with rota.open(url, clock=ManualClock(time.time() + 120)) as later:
        assert [(row.process, row.lost) for row in later.workers()] == [(program.process.pid, True)]


@MEMORY
@pytest.mark.parametrize("error", [EngineUnavailable("down"), OutcomeUnknown("no reply")], ids=str)
def test_failed_report_is_counted_once(store: rota.Store, running: Any, monkeypatch: Any, error: Exception) -> None:
    """Contract: W2."""
    monitoring = type(store.session.engine.monitoring)
    store_report, errors = monitoring.report, [error]

    def report(self: Any, report: Any) -> Any:
        if report.metrics and errors:
            if isinstance(error, OutcomeUnknown):
                store_report(self, report)
            raise errors.pop()
        return store_report(self, report)

    monkeypatch.setattr(monitoring, "report", report)
    app = HandlerApp(store)
    app.handles("q")(lambda payload: time.sleep(0.02))
    store.queue("q").enqueue(1)
    run = running(app)
    until(lambda: not errors)
    run.stop()
    (point,) = [point for point in store.metrics(by_task=True) if point.done]
    assert point.done == 1
    assert point.p50 == pytest.approx(point.seconds, rel=0.35)
