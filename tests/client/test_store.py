"""Store-wide queries that the client builds on top of the engine protocol. Contract: W."""

from __future__ import annotations

import json
from typing import Any

import pytest

import rota
from rota.model.metrics import bucket_of
from rota.model.rows import NewMetric, WorkerReport
from rota.testing import ManualClock
from rota.utils.units import MICROSECONDS


@pytest.fixture
def store(open_store: Any, url: str, clock: ManualClock) -> Any:
    """An empty store on each engine."""
    return open_store(url=url, clock=clock)


def report(store: Any, task: str, seconds: int, *, done: int = 0, retried: int = 0) -> None:
    """Report attempts of equal duration, as a worker does when it exits."""
    attempts, duration = done + retried, seconds * MICROSECONDS
    metric = NewMetric("mail", task, done, 0, retried, attempts * duration, {bucket_of(duration): attempts})
    store.session.engine.monitoring.report(WorkerReport("worker", None, [], [metric]))


def test_totals_have_percentiles_per_task_and_per_queue(store: Any, clock: ManualClock) -> None:
    report(store, "send", 2, done=60)
    clock.advance(60)
    report(store, "send", 2, done=30)
    report(store, "render", 50, done=5, retried=5)

    render, send = store.metric_totals(by_task=True)
    (mail,) = store.metric_totals()

    assert (render.name, render.failure_rate, send.name, send.done) == ("render", 0.5, "send", 90)
    assert (mail.name, mail.attempts, mail.seconds) == (None, 100, 680)
    assert (send.p95, mail.p50, mail.p95) == pytest.approx((2, 2, 50), rel=0.25)


def test_long_ranges_use_hourly_resolution(store: Any, clock: ManualClock) -> None:
    report(store, "send", 1, done=1)
    clock.advance(86_400)
    report(store, "send", 1, done=2)

    assert [(point.at, point.done) for point in store.metrics()] == [(87_360, 2)]
    assert [(point.at, point.done) for point in store.metrics(minutes=24 * 60)] == [(86_400, 2)]
    assert [(point.at, point.done) for point in store.metrics(minutes=7 * 24 * 60)] == [(0, 1), (86_400, 2)]
    with pytest.raises(ValueError, match="minutes"):
        store.metrics(minutes=121, resolution="minute")


def test_empty_queue_is_listed_while_it_is_active(store: Any, clock: ManualClock) -> None:
    report(store, "send", 1, done=1)

    assert store.queues() == [queue.name for queue in store.overview()] == ["mail"]
    clock.advance(7_200)
    assert store.queues() == store.overview() == []


def test_job_is_found_by_id_alone(store: Any) -> None:
    ids = {name: store.queue(name).enqueue("x") for name in ("images", "mail")}

    assert [store.get_job(job_id).queue for job_id in ids.values()] == list(ids)
    assert store.get_job(2**70) is None


def test_store_reports_its_time_and_diagnostics(store: Any) -> None:
    assert store.now() == 1000
    assert "engine" in json.loads(json.dumps(store.diagnostics()))


@pytest.mark.long
def test_audit_log_keeps_the_latest_10_000_entries(url: str) -> None:
    """Contract: W4."""
    with rota.open(url) as store:
        for number in range(10_001):
            store.log_action("ada", str(number))
        entries = store.audit_log(limit=20_000)

    assert (len(entries), entries[0].command, entries[-1].command) == (10_000, "10000", "1")
