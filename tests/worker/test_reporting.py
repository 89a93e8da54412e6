"""What a worker reports to its store (W)."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest

import rota
from rota.errors import EngineUnavailable, OutcomeUnknown
from rota.testing import ManualClock
from rota.worker import reporting
from support.wait import PATIENCE, until

from .running import Program, Worker


@pytest.fixture(autouse=True)
def frequent_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every 10 milliseconds instead of every 10 seconds."""
    monkeypatch.setattr(reporting, "_INTERVAL", 0.01)


def totals(store: rota.Store) -> dict[str | None, tuple[int, int, int]]:
    """Return done, failed and retried jobs by task, of all minutes."""
    found: dict[str | None, tuple[int, int, int]] = {}
    for one in store.tallies(by_task=True):
        done, failed, retried = found.get(one.name, (0, 0, 0))
        found[one.name] = done + one.done, failed + one.failed, retried + one.retried
    return found


def test_tallies_by_task(store: rota.Store, running: Any) -> None:
    """Whether the worker or the handler ends the job. Contract: W2."""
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


def test_a_worker_shows_what_it_runs_until_it_has_ended(store: rota.Store, running: Any) -> None:
    """Contract: W1, W3."""
    worker, may_end = Worker(store), threading.Event()
    worker.handles("q", concurrency=2)(lambda payload: may_end.wait(PATIENCE))
    ids = store.queue("q").enqueue_many(range(5))

    run = running(worker)
    until(lambda: any(one.busy == 2 for one in store.workers()))
    (seen,) = store.workers()

    assert {(job.id, job.queue) for job in seen.running} == {(id, "q") for id in ids[:2]}
    assert (seen.queues, seen.concurrency, seen.lost) == (["q"], 2, False)
    assert store.backlogs("q")
    may_end.set()
    run.stop()
    assert store.workers() == []


def test_a_worker_names_the_tasks_that_it_does_not_have(manual_store: rota.Store, running: Any) -> None:
    """Not at once, because another worker may have them. Contract: W1."""
    app, queue = rota.App(manual_store), manual_store.queue("q")
    app.task(queue="q", name="known")(lambda: None)
    queue.enqueue_many([rota.JobSpec(1, name="refund"), rota.JobSpec(1, name="new")])
    for _ in range(2):
        assert queue.claim_one("other worker").release()

    run = running(app)

    until(lambda: [worker.unknown for worker in manual_store.workers()] == [[("q", "refund")]])
    run.stop()


def test_a_job_that_dies_with_its_last_worker_is_logged_and_counted(
    manual_store: rota.Store, clock: ManualClock, running: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """Once, like one that dies by a failure. Contract: Q4, L6, W2."""
    queue = manual_store.queue("q", max_attempts=1, on_dead="pause")
    queue.enqueue_many([rota.JobSpec("lost", group="ada", name="send"), "fails"])
    lost, failing = queue.claim_batch("lost worker", 2, visibility=30)
    clock.advance(20)
    assert failing.retry("an error that its worker has logged")
    worker = Worker(manual_store)
    worker.handles("q")(lambda payload: None)
    run = running(worker)
    clock.advance(20)
    until(lambda: queue.stats().dead == 2)

    for _ in range(3):
        clock.advance(60)
        until(lambda: any(row.at > clock.now() - 60 for row in manual_store.backlogs("q")))
    until(lambda: totals(manual_store) == {"send": (0, 1, 0)})
    run.stop()
    assert totals(manual_store) == {"send": (0, 1, 0)}

    warnings = [log.__dict__ for log in caplog.records if log.levelname == "WARNING"]
    assert [log["event"] for log in warnings] == ["job_dead", "group_paused"]
    for log in warnings:
        assert (log["queue"], log["job_id"], log["job_name"], log["group"]) == ("q", lost.id, "send", "ada")


@pytest.mark.parametrize(("error", "done"), [(EngineUnavailable("away"), 1), (OutcomeUnknown("broken"), 0)])
def test_counts_are_added_once(store: rota.Store, monkeypatch: pytest.MonkeyPatch, error: Exception, done: int) -> None:
    """They wait for a store that is away. If they may be there already, they are not added again. Contract: W2."""
    worker = Worker(store)
    worker.handles("q")(lambda payload: None)
    store.queue("q").enqueue(1)
    assert worker.step()
    reporter = reporting.Reporter(worker._program.stepper._queues, store, "w")

    def refuse(report: Any) -> None:
        raise error

    with monkeypatch.context() as patch, suppress(EngineUnavailable):
        patch.setattr(reporter, "_engine", SimpleNamespace(report=refuse, backlogs=lambda *arguments: []))
        reporter._report("{}")
    for _ in range(2):
        reporter._report(None)

    assert sum(one.done for one in store.tallies()) == done


@pytest.mark.parametrize("engine", ["sqlite", "postgresql"], indirect=True)
def test_a_killed_worker_is_lost(url: str, start: Callable[..., Program]) -> None:
    """Contract: W1."""
    program = start("async", 0, None)
    with rota.open(url) as store:
        (worker,) = until(store.workers)
        program.kill()
        assert [one.id for one in store.workers()] == [worker.id]
    with rota.open(url, clock=ManualClock(time.time() + PATIENCE)) as later:
        assert [(one.process, one.lost) for one in later.workers()] == [(program.process.pid, True)]
