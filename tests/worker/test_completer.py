"""Outcomes are stored despite store failures, and never block other jobs."""

from __future__ import annotations

import logging
import threading
import time
from typing import Any

import pytest

import rota
from rota.utils.timeouts import reply_timeout
from rota.worker import policy, watchdog
from rota.worker.worker import EXIT_RESERVE
from support.faults import Fault, Faults
from support.wait import FOREVER, until
from support.workers import ANY_ENGINE, MEMORY, HandlerApp, counts, is_empty, logged, record

DOWN = rota.EngineUnavailable("the connection is gone")
VISIBILITY = 0.8
CONCURRENCY = 10
OUTCOMES = {"result": "done", "retry": "pending", "fail": "dead"}


def failing_for(job_id: int) -> Fault:
    """Fail every batch that contains this job."""
    return lambda args: DOWN if any(settlement.claim.id == job_id for settlement in args[0]) else None


def worker_for(store: rota.Store, outcome: str, seen: list[Any], visibility: float = 60) -> HandlerApp:
    """Return an app that gives the job "bad" this outcome."""
    worker = HandlerApp(store)

    @worker.handles("q", visibility=visibility, concurrency=CONCURRENCY)
    async def handle(job: rota.AsyncJob) -> Any:
        seen.append((job.payload, job.attempts))
        if job.payload == "bad" and outcome != "result":
            raise rota.Retry(delay=600) if outcome == "retry" else rota.Fail("no")
        return job.payload

    return worker


@pytest.mark.parametrize("outcome", OUTCOMES)
def test_failed_settlement_is_retried(store: rota.Store, running: Any, outcome: str) -> None:
    faults, seen, queue = Faults(store), list[Any](), store.queue("q", keep_done=60)
    faults.fail_times("settle", 1, DOWN)
    job_id = queue.enqueue("bad")
    worker = worker_for(store, outcome, seen)
    running(worker)
    until(lambda: counts(worker) == {{"result": "acked", "retry": "retried", "fail": "failed"}[outcome]: 1})
    assert (record(queue, job_id).state, seen) == (OUTCOMES[outcome], [("bad", 1)])


@pytest.mark.long
@MEMORY
def test_unstorable_outcome_does_not_block_others(store: rota.Store, running: Any) -> None:
    """Its lease is left to expire, so the job runs again."""
    faults, seen, queue = Faults(store), list[Any](), store.queue("q", keep_done=60)
    bad, *others = queue.enqueue_many(["bad", *range(20)])
    faults.fails["settle"] = failing_for(bad)
    worker = worker_for(store, "result", seen, visibility=4)
    running(worker)
    until(lambda: counts(worker).get("acked") == 20)
    later = queue.enqueue("later")
    until(lambda: record(queue, later).state == "done")
    until(lambda: ("bad", 2) in seen)
    faults.fails.clear()
    until(lambda: counts(worker) == {"acked": 22, "lost": 1})
    assert [record(queue, job_id).attempts for job_id in (bad, *others, later)] == [2, *[1] * 21]


def test_jobs_rerun_after_an_outage_longer_than_their_leases(
    store: rota.Store, running: Any, caplog: pytest.LogCaptureFixture
) -> None:
    faults, seen, queue = Faults(store), list[Any](), store.queue("q", max_attempts=50)
    ids = queue.enqueue_many(range(30))
    for operation in ("settle", "heartbeat"):
        faults.fails[operation] = lambda args: DOWN
    worker = worker_for(store, "result", seen, VISIBILITY)
    running(worker)
    until(lambda: logged(caplog, "settlement_failed"))
    faults.fails.clear()
    until(lambda: is_empty(queue))
    assert queue.stats().dead == 0
    assert {payload for payload, _ in seen} == set(range(30))
    until(lambda: worker.health().store_failing_since is None)
    unsettled = {job_id for log in caplog.records for job_id in getattr(log, "job_ids", [])}
    assert set() < unsettled <= {ids[payload] for payload, attempts in seen if attempts > 1}


def test_ack_with_a_lost_reply_counts_as_stored(store: rota.Store, running: Any) -> None:
    engine = store.queue("q").context.engine
    faults, seen, queue = Faults(store), list[Any](), store.queue("q")

    def commit_without_answer(args: tuple[Any, ...]) -> BaseException:
        faults.fails.clear()
        assert engine.settle(*args) == ["done"]
        return rota.OutcomeUnknown("the connection broke during the commit")

    faults.fails["settle"] = commit_without_answer
    queue.enqueue(1)
    worker = worker_for(store, "result", seen)
    running(worker)
    until(lambda: counts(worker) == {"acked": 1})
    assert seen == [(1, 1)]


@ANY_ENGINE
@pytest.mark.usefixtures("keep_waiting_jobs")  # A released job would wait behind the settlement that waits for it.
def test_slow_settlements_apply_backpressure(store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    jobs, limit = 1_000, 200
    monkeypatch.setattr(policy, "MAX_PREFETCH_JOBS", limit // 2)
    faults, seen, unrecorded = Faults(store), list[Any](), list[int]()
    queue = store.queue("q", keep_done=60)
    worker = worker_for(store, "result", seen)

    def slow(args: tuple[Any, ...]) -> None:
        until(lambda: worker.health().unrecorded > limit or len(seen) == jobs)
        # Without backpressure, the worker would claim more jobs now.
        time.sleep(0.05)
        unrecorded.append(worker.health().unrecorded)

    faults.fails["settle"] = slow
    ids = queue.enqueue_many(range(jobs))
    running(worker)
    until(lambda: counts(worker).get("acked") == jobs)
    assert max(unrecorded) <= limit + 2 * CONCURRENCY + policy.MAX_PREFETCH_JOBS
    # Any two consecutive calls settle more than the limit.
    assert faults.calls["settle"] <= 2 * (jobs // limit + 1)
    assert sorted(seen) == [(number, 1) for number in range(jobs)]
    assert {record(queue, job_id).state for job_id in (ids[0], ids[-1])} == {"done"}


@pytest.mark.usefixtures("frequent_renewals")
@MEMORY
def test_repeated_failures_are_logged_with_exponential_spacing(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    faults, worker, queue = Faults(store), HandlerApp(store), store.queue("q")
    faults.fail_times("heartbeat", 9, DOWN)

    @worker.handles("q", visibility=60)
    def handle(payload: Any) -> None:
        until(lambda: faults.calls["heartbeat"] > 9)

    queue.enqueue("job")
    running(worker)
    until(lambda: counts(worker) == {"acked": 1})
    assert [event.failures for event in logged(caplog, "store_unavailable")] == [1, 2, 4, 8]
    assert str(DOWN) in caplog.text


@pytest.mark.usefixtures("frequent_renewals")
def test_leases_are_renewed_until_outcomes_are_stored(store: rota.Store, running: Any) -> None:
    faults, renewed, queue = Faults(store), set[int](), store.queue("q")
    ids = queue.enqueue_many(range(50))
    faults.fails["heartbeat"] = lambda args: renewed.update(claim.id for claim in args[0])
    faults.fails["settle"] = lambda args: until(lambda: renewed == set(ids)) and None
    worker = worker_for(store, "result", [])
    running(worker)
    until(lambda: counts(worker).get("acked") == 50)
    assert renewed == set(ids)


@ANY_ENGINE
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_shutdown_stores_all_outcomes(store: rota.Store, running: Any) -> None:
    faults, seen, queue = Faults(store), list[Any](), store.queue("q", keep_done=60)
    ids = queue.enqueue_many(range(500))
    worker = worker_for(store, "result", seen)
    faults.fails["settle"] = lambda args: until(lambda: worker.health().state == "stopping") and None
    run = running(worker)
    until(lambda: worker.health().unrecorded > CONCURRENCY)
    run.stop()
    ended = len(seen)
    assert counts(worker) == {}
    jobs = [record(queue, job_id) for job_id in ids]
    assert [job.state for job in jobs].count("done") == ended
    assert {(job.state, job.attempts) for job in jobs} <= {("done", 1), ("pending", 0)}


@MEMORY
@pytest.mark.parametrize(("time_left", "timeout"), [(6, 3), (0.1, 1)])
def test_stopping_worker_waits_for_a_reply_for_half_its_time_but_at_least_a_second(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, time_left: float, timeout: float
) -> None:
    monkeypatch.setattr("rota.worker.worker.Worker._time_left", lambda worker: time_left)
    faults, timeouts = Faults(store), list[float]()
    faults.fails["settle"] = lambda args: timeouts.append(reply_timeout.get())
    store.queue("q").enqueue(1)
    running(worker_for(store, "result", []))
    assert until(lambda: timeouts) == [timeout]


@MEMORY
def test_hung_store_is_reported_and_does_not_block_shutdown(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(watchdog, "SLOW_CALL_THRESHOLD", 0.2)
    monkeypatch.setattr("rota.worker.worker.SHUTDOWN_TIMEOUT", EXIT_RESERVE + 0.2)
    proceed, faults, queue = threading.Event(), Faults(store), store.queue("q")

    def hang(args: tuple[Any, ...]) -> None:
        proceed.wait(FOREVER)

    worker = HandlerApp(store)
    worker.handles("q", visibility=VISIBILITY)(lambda payload: None)
    run = running(worker)
    until(lambda: faults.calls["claim"])
    until(lambda: worker.health().store_failing_since is None)
    try:
        faults.fails["poll"] = hang
        until(lambda: worker.health().store_failing_since is not None)
        proceed.set()
        until(lambda: "store_recovered" in caplog.text)
        until(lambda: worker.health().store_failing_since is None)

        proceed.clear()
        del faults.fails["poll"]
        faults.fails["settle"] = hang
        job_id = queue.enqueue("work")
        until(lambda: worker.health().unrecorded and worker.health().store_failing_since is not None)
        worker.stop(now=True)
        run.join()
        assert f"job_ids=[{job_id}]" in caplog.text
    finally:
        proceed.set()


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_outcome_of_a_last_attempt_does_not_wait_for_a_batch(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A crash in the meantime would dead-letter a job that has succeeded."""
    monkeypatch.setattr("rota.worker.completer.MAX_LINGER", FOREVER)
    app, queue = HandlerApp(store), store.queue("q", keep_done=60)
    gates = {name: threading.Event() for name in ("last", "first", "rest")}
    app.handles("q", concurrency=2)(lambda payload: payload in gates and gates[payload].wait(FOREVER) and None)
    last = queue.enqueue("last", max_attempts=1)
    queue.enqueue_many(range(300))
    running(app)
    until(lambda: counts(app) == {"acked": 300})
    first, *_ = queue.enqueue_many(["first", *["rest"] * 5])
    until(lambda: app.health().queues[0].waiting == 5)

    for name, job_id in ("first", first), ("last", last):
        gates[name].set()
        until(lambda job_id=job_id: record(queue, job_id).state == "done")
    gates["rest"].set()


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs")
@pytest.mark.parametrize("is_linger_endless", [False, True])
def test_outcome_waits_only_a_moment_for_buffered_jobs(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, is_linger_endless: bool
) -> None:
    """The second job finishes while the first is being settled, and the third does not finish."""
    if is_linger_endless:
        monkeypatch.setattr("rota.worker.completer.MAX_LINGER", FOREVER)
    monkeypatch.setattr(policy.Prefetch, "wanted", lambda prefetch, buffered: 0 if buffered else 10)
    app, faults, queue = HandlerApp(store), Faults(store), store.queue("q")
    started, is_settling, proceed = list[Any](), threading.Event(), threading.Event()
    gates = {"second": is_settling, "rest": proceed}
    app.handles("q", concurrency=1)(lambda name: started.append(name) or (name in gates and gates[name].wait(FOREVER)))
    faults.fails["settle"] = lambda args: is_settling.set() or (until(lambda: "rest" in started) and None)
    queue.enqueue_many(["first", "second", *["rest"] * 3])
    running(app)

    until(lambda: counts(app).get("acked", 0) >= (1 if is_linger_endless else 2))
    if is_linger_endless:
        time.sleep(0.1)
        assert counts(app) == {"acked": 1}
    proceed.set()


@MEMORY
def test_refused_ack_is_not_counted_as_stored(store: rota.Store, running: Any) -> None:
    """The job is gone, as it would be after an ack whose reply was lost."""
    app, queue = HandlerApp(store), store.queue("q")
    app.handles("q")(lambda job: queue.cancel(job.id))
    queue.enqueue(1)
    running(app)
    assert until(lambda: counts(app)) == {"lost": 1}


@MEMORY
def test_job_that_stays_locked_is_given_up_after_one_lease(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    app, queue = worker_for(store, "result", [], visibility=0.2), store.queue("q")
    monkeypatch.setattr(type(queue.context.engine), "settle", lambda self, settlements, *_: [None] * len(settlements))
    queue.enqueue("bad", max_attempts=100)
    running(app)
    until(lambda: logged(caplog, "settlement_failed"))


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs", "without_polls")
@pytest.mark.parametrize(("max_attempts", "failures", "expected"), [(1, 0, 2), (2, 1, 2), (3, 0, 10), (3, 1, 10)])
def test_only_a_last_attempt_keeps_its_slot_until_its_outcome_is_stored(
    store: rota.Store, running: Any, max_attempts: int, failures: int, expected: int
) -> None:
    """Contract: K1."""
    faults, app, stored, seen = Faults(store), HandlerApp(store), threading.Event(), list[int]()
    queue = store.queue("q", max_attempts=max_attempts)
    queue.enqueue_many(range(10))
    for job in queue.claim_batch(n=10) if failures else ():
        job.retry("failed", delay=0)
    faults.fails["settle"] = lambda args: None if stored.wait(FOREVER) else DOWN
    app.handles("q", concurrency=2)(seen.append)
    running(app)
    until(lambda: app.health().unrecorded >= expected)
    time.sleep(0.2)
    seen_meanwhile = len(seen)
    stored.set()
    assert seen_meanwhile == expected
    until(lambda: len(seen) == 10)


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_last_attempts_hold_back_claims_only_while_they_last(store: rota.Store, running: Any) -> None:
    """The worker meets them with more unstored outcomes than slots."""
    faults, app, stored, queue = Faults(store), HandlerApp(store), threading.Event(), store.queue("q")
    sizes: list[int] = []
    faults.fails["claim"] = lambda args: sizes.append(args[0].n)
    faults.fails["settle"] = lambda args: None if stored.wait(FOREVER) else DOWN
    app.handles("q", concurrency=2)(lambda payload: None)
    queue.enqueue_many([*range(4), *(rota.JobSpec(number, max_attempts=1) for number in range(4))])
    running(app)
    until(lambda: app.health().unrecorded >= 5)
    time.sleep(0.1)
    stored.set()
    until(lambda: counts(app) == {"acked": 8})
    assert min(sizes) >= 0

    stored.clear()
    queue.enqueue_many(range(50))
    until(lambda: app.health().unrecorded == 50)
    stored.set()


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_claims_stop_once_more_outcomes_fail_than_there_are_slots(store: rota.Store, running: Any) -> None:
    """Those jobs may all run again. A single outcome that cannot be stored stops nothing."""
    faults, seen, queue = Faults(store), list[Any](), store.queue("q")
    faults.fails["settle"] = lambda args: DOWN
    app = worker_for(store, "result", seen, visibility=FOREVER)
    queue.enqueue("first")
    running(app)
    until(lambda: app.health().store_failing_since)

    queue.enqueue_many(range(100))
    until(lambda: len(seen) > CONCURRENCY)
    time.sleep(0.1)
    seen_meanwhile = len(seen)
    faults.fails.clear()
    assert seen_meanwhile <= 3 * CONCURRENCY


@MEMORY
def test_failed_settlement_without_shards_counts_as_an_outage(store: rota.Store, running: Any) -> None:
    faults, app = Faults(store), worker_for(store, "result", [])
    faults.fails["settle"] = failing_for(store.queue("q").enqueue("bad"))
    running(app)
    until(lambda: app.health().store_failing_since)
    faults.fails.clear()
