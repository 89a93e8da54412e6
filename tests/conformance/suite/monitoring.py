"""Workers, metrics, the overview, search and the audit log."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

import rota
from conformance.suite.fixtures import TIMEOUT
from rota.engines.protocol import Engine
from rota.model.rows import NewMetric, WorkerReport
from rota.testing.clock import ManualClock
from rota.utils.units import MICROSECONDS

Report = Callable[..., None]
HOURS = 3600
END = 10**15


def metric(
    name: str | None = None, *, queue: str = "mail", done: int = 0, failed: int = 0, retried: int = 0
) -> NewMetric:
    """Return counts of jobs that took half a second each."""
    duration = (done + failed + retried) * MICROSECONDS // 2
    return NewMetric(queue, name, done, failed, retried, duration)


def rows(metrics: list[Any]) -> list[tuple[Any, ...]]:
    return [
        (point.at, point.queue, point.name, point.done, point.failed, point.retried, point.seconds) for point in metrics
    ]


# Workers


def test_workers_are_listed_until_they_stop(store: Any, clock: ManualClock, report: Report) -> None:
    """Contract: W1."""
    assert store.workers() == []
    report(worker="b", busy=1, running=[(17, "mail", "digest", 1000 * MICROSECONDS)])
    report(worker="a", host="other")
    clock.advance(10)
    report(worker="b", busy=0)

    first, second = store.workers()

    assert (first.id, first.host, first.started_at, first.seen_at) == ("a", "other", 1000, 1000)
    assert (second.id, second.started_at, second.seen_at) == ("b", 1000, 1010)
    assert (second.version, second.process, second.queues, second.concurrency) == ("1", 7, ["mail"], 5)
    assert (second.busy, second.running) == (0, [])
    report(worker="a", stopped=True)
    report(worker="unknown", stopped=True)
    assert [worker.id for worker in store.workers()] == ["b"]


def test_registration_time_survives_later_reports(engine: Engine, clock: ManualClock, report: Report) -> None:
    """Contract: W1."""
    started_at = engine.now()
    report(worker="a")
    clock.advance(10)
    report(worker="a")

    assert [engine.monitoring.registered_at(worker) for worker in "ab"] == [started_at, None]


def test_worker_reports_its_running_jobs(store: Any, report: Report) -> None:
    """Contract: W1."""
    report(busy=1, running=[(17, "mail", None, 999 * MICROSECONDS)])

    (worker,) = store.workers()

    assert (worker.busy, worker.running) == (1, [rota.records.RunningJob(17, "mail", None, 999.0)])


def test_silent_worker_is_marked_lost(store: Any, clock: ManualClock, report: Report) -> None:
    """Contract: W1."""
    report(worker="killed")
    clock.advance(30)
    assert [worker.lost for worker in store.workers()] == [False]
    clock.advance(0.000001)
    assert [worker.lost for worker in store.workers()] == [True]

    clock.set(1000 + 2 * HOURS)
    report(worker="other")
    assert [worker.id for worker in store.workers()] == ["killed", "other"]
    clock.advance(0.000001)
    report(worker="other")
    assert [worker.id for worker in store.workers()] == ["other"]


# Metrics


def test_metrics_are_summed_across_workers(store: Any, clock: ManualClock, report: Report) -> None:
    """Per minute and queue, and optionally per task. Contract: W2."""
    clock.set(1079)
    report(metric("digest", done=3, retried=1), metric("invoice", failed=1), worker="a")
    report(metric("digest", done=2), metric(done=1), metric(queue="images", done=9), worker="b")
    clock.set(1080)
    report(metric("digest", done=1), worker="a")

    assert rows(store.metrics()) == [
        (1020, "images", None, 9, 0, 0, 4.5),
        (1020, "mail", None, 6, 1, 1, 4),
        (1080, "mail", None, 1, 0, 0, 0.5),
    ]
    assert rows(store.metrics("mail", by_task=True)) == [
        (1020, "mail", None, 1, 0, 0, 0.5),
        (1020, "mail", "digest", 5, 0, 1, 3),
        (1020, "mail", "invoice", 0, 1, 0, 0.5),
        (1080, "mail", "digest", 1, 0, 0, 0.5),
    ]
    assert [point.at for point in store.metrics(minutes=1)] == [1080]
    assert store.metrics("unknown") == []


@pytest.mark.parametrize(
    ("resolution", "interval", "retention"), [("minute", 60, 2 * HOURS), ("hour", HOURS, 168 * HOURS)]
)
def test_metrics_are_deleted_after_their_retention(
    engine: Engine, clock: ManualClock, report: Report, resolution: Any, interval: int, retention: int
) -> None:
    """Contract: W2, W3."""
    for elapsed, done, expected in ((0, 1, [1]), (retention - interval, 2, [1, 2]), (retention + interval, 3, [2, 3])):
        clock.set(HOURS + elapsed)
        report(metric(done=done))

        for by_task in (False, True):
            assert [row.done for row in engine.monitoring.metrics(None, 0, END, resolution, by_task)] == expected


def test_histograms_are_summed_per_minute_and_hour(engine: Engine, clock: ManualClock, report: Report) -> None:
    """Contract: W2."""
    for now, histogram in ((3500, {0: 1, 9: 2}), (3510, {9: 3}), (3599, {72: 1}), (3600, {5: 1})):
        clock.set(now)
        report(metric("digest", done=sum(histogram.values()))._replace(histogram=histogram))

    def read(resolution: Any, since: int = 0) -> list[Any]:
        points = engine.monitoring.metrics("mail", since * MICROSECONDS, END, resolution, True)
        return [(point.at // MICROSECONDS, point.done, point.histogram) for point in points]

    assert read("minute") == [(3480, 6, {0: 1, 9: 5}), (3540, 1, {72: 1}), (3600, 1, {5: 1})]
    assert read("hour") == [(0, 7, {0: 1, 9: 5, 72: 1}), (3600, 1, {5: 1})]
    assert read("hour", since=3600) == [(3600, 1, {5: 1})]


def test_totals_equal_the_sum_of_the_series(store: Any, clock: ManualClock, report: Report) -> None:
    """Totals combine minutes, hours and days. Contract: W2."""
    for power, hours in enumerate((1, 2, 23.99, 24, 150, 167.5, 167.99, 168, 168.7, 169.2)):
        clock.set(hours * HOURS)
        report(metric(done=2**power))

    for minutes in (1, 60, 90, 24 * 60, 7 * 24 * 60):
        (total,) = store.metric_totals(minutes=minutes)
        assert total.done == sum(point.done for point in store.metrics(minutes=minutes))


def test_concurrent_reports_lose_no_counts(
    store: Any, rota_url: str, clock: ManualClock, in_thread: Callable[..., Any]
) -> None:
    """Contract: W2, W3."""
    stores = [rota.open(rota_url, clock=clock) for _ in range(4)]
    names = [f"task-{number}" for number in range(20)]

    def work(number: int) -> None:
        for _ in range(10):
            # Vary the lock order to provoke deadlocks.
            metrics = [metric(name, queue=f"q{len(name)}", done=1) for name in names[number:] + names[:number]]
            queues = ["a", "b", "c"][:: 1 if number % 2 else -1]
            stores[number].session.engine.monitoring.report(WorkerReport(f"w{number}", None, queues, metrics))

    for future in [in_thread(work, number) for number in range(4)]:
        future.result(TIMEOUT)
    for other in stores:
        other.close()

    assert [point.done for point in store.metrics(by_task=True)] == [40] * 20
    assert [point.queue for point in store.metrics() if point.ready is not None] == ["a", "b", "c"]


def test_ready_count_is_sampled_once_a_minute(store: Any, engine: Engine, queue: Any, clock: ManualClock) -> None:
    """An hour keeps its highest sample. Contract: W3."""
    report = WorkerReport("worker", None, ["mail"], [])
    queue.enqueue_many(["a", "b", rota.JobSpec("later", delay=1)])
    for now, sampled in ((1000, {"mail": 2}), (1019, {}), (1020, {"mail": 3})):
        clock.set(now)
        assert engine.monitoring.report(report) == sampled
    queue.purge()
    clock.set(1080)
    assert engine.monitoring.report(report) == {"mail": 0}

    assert [(point.at, point.ready) for point in store.metrics()] == [(960, 2), (1020, 3), (1080, 0)]
    assert [row.ready for row in engine.monitoring.metrics("mail", 0, END, "hour", False)] == [3]
    assert store.metrics(by_task=True) == []


def test_empty_queues_with_recent_activity_are_listed(store: Any, report: Report) -> None:
    """Contract: W5."""
    report(metric(queue="images", done=1))

    assert store.queues() == [queue.name for queue in store.overview()] == ["images", "mail"]


def test_overview_summarizes_each_queue(store: Any, clock: ManualClock) -> None:
    """Contract: W5."""
    assert store.overview() == []
    mails, orders = store.queue("mails"), store.queue("orders", ordered=True)
    mails.enqueue_many([rota.JobSpec(number, delay=number) for number in range(5)])
    orders.enqueue_many([rota.JobSpec(number, group="a") for number in range(3)])
    clock.advance(2)
    # Delayed jobs count as ready even before a claim promotes them.
    assert store.overview()[0].ready == mails.stats().ready == 3
    mails.claim_one().fail()
    mails.claim_one()
    orders.pause("a")
    orders.pause(reason="the printer is out of paper", until=1100)

    first, second = store.overview()

    assert (first.name, first.ready, first.running, first.oldest_ready_age, first.has_dead) == ("mails", 1, 1, 0, True)
    assert (first.paused, first.since, first.until, first.reason) == (False, None, None, None)
    assert (second.name, second.ready, second.running, second.has_dead) == ("orders", 3, 0, False)
    assert (second.paused, second.since, second.until) == (True, 1002, 1100)
    assert second.reason == "the printer is out of paper"
    assert (first.has_paused_groups, second.has_paused_groups) == (False, True)


def test_overview_counts_a_single_backlog_exactly(store: Any, queue: Any) -> None:
    """Contract: W5."""
    for added, total in ((500, 500), (1, 501)):
        queue.enqueue_many(range(added))
        assert [(summary.ready, summary.ready_capped) for summary in store.overview()] == [(total, False)]


def test_search_finds_jobs_and_groups_in_all_queues(store: Any, clock: ManualClock) -> None:
    """Contract: W6."""
    mails, orders = store.queue("mails", max_attempts=1, keep_done=60), store.queue("orders")
    job = mails.enqueue("a", unique_key="cover", group="ada")
    other = orders.enqueue("b", unique_key=str(job), group="ada")
    gone = orders.enqueue("c", unique_key="gone", unique_for=60)
    orders.cancel(gone)
    orders.pause("eve")

    assert store.search("cover") == [rota.records.SearchResult("mails", job)]
    assert store.search(str(job)) == [
        rota.records.SearchResult("mails", job),
        rota.records.SearchResult("orders", other),
    ]
    assert store.search("ada") == [rota.records.SearchResult("mails", None), rota.records.SearchResult("orders", None)]
    assert store.search("eve") == [rota.records.SearchResult("orders", None)]
    assert store.search("gone") == store.search("ad") == store.search("9" * 30) == []
    mails.claim_one().fail("broken")
    orders.claim_one().ack()
    assert store.search("ada") == [rota.records.SearchResult("mails", None)]
    assert store.search(str(job)) == [rota.records.SearchResult("mails", job)]


# Audit log


def test_audit_log_lists_newest_first(store: Any, clock: ManualClock) -> None:
    """Contract: W4."""
    assert store.audit_log() == []
    store.log_action("ada@laptop", "rota redrive mails 17", queue="mails", outcome="1 job", ids=[17])
    clock.advance(1)
    store.log_action("eve\0\ud800", "rota limits set api --rate 60/m")

    newest, first = store.audit_log()

    assert (first.at, first.who, first.command) == (1000, "ada@laptop", "rota redrive mails 17")
    assert (first.queue, first.outcome, first.ids) == ("mails", "1 job", [17])
    assert (newest.at, newest.who[:3], newest.queue, newest.outcome, newest.ids) == (1001, "eve", None, None, [])
    assert store.audit_log(limit=1) == [newest]
    assert store.audit_log(after=newest.id) == [first]


def test_audit_log_redacts_passwords(store: Any) -> None:
    """Contract: W4."""
    store.log_action("ada", "rota pause mails --reason 'see postgresql://ada:secret@db/shop'")

    (action,) = store.audit_log()

    assert action.command == "rota pause mails --reason 'see postgresql://ada:***@db/shop'"
