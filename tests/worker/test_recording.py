"""Outcomes are recorded, also if the store fails for a while, and never keep other jobs waiting."""

from __future__ import annotations

import logging
import threading
import time
from typing import Any

import pytest

import rota
from rota.worker import plan, runtime
from support.wait import FOREVER, PATIENCE

from .faults import Fault, Faults
from .running import ANY_ENGINE, Worker, as_style, counts, is_empty, record, until

DOWN = rota.EngineUnavailable("the connection is gone")
VISIBILITY = 0.8
CONCURRENCY = 10
OUTCOMES = {"result": "done", "retry": "pending", "fail": "dead"}


def failing_for(id: int) -> Fault:
    """Return a fault of every batch in which one job is."""
    return lambda args: DOWN if any(settlement.claim.id == id for settlement in args[0]) else None


def worker_for(store: rota.Store, outcome: str, seen: list[Any], visibility: float = 60) -> Worker:
    """Return a worker that ends the job "bad" with this outcome."""
    worker = Worker(store)

    @worker.handles("q", visibility=visibility, concurrency=CONCURRENCY)
    async def handle(job: rota.AsyncJob) -> Any:
        seen.append((job.payload, job.attempts))
        if job.payload == "bad" and outcome != "result":
            raise rota.Retry(600) if outcome == "retry" else rota.Fail("no")
        return job.payload

    return worker


@pytest.mark.parametrize("outcome", OUTCOMES)
def test_an_outcome_is_recorded_at_the_second_try(store: rota.Store, running: Any, outcome: str) -> None:
    faults, seen, queue = Faults(store), list[Any](), store.queue("q", keep_done=60)
    faults.fail_times("settle", 1, DOWN)
    id = queue.enqueue("bad")
    worker = worker_for(store, outcome, seen)
    running(worker)
    until(lambda: counts(worker) == {{"result": "acked", "retry": "retried", "fail": "failed"}[outcome]: 1})
    assert (record(queue, id).state, seen) == (OUTCOMES[outcome], [("bad", 1)])


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_acks_are_recorded_without_the_other_outcomes(store: rota.Store, running: Any) -> None:
    """One job that fails would make the acks of its batch several times as slow."""
    faults, settled, queue = Faults(store), list[int](), store.queue("q")
    bad, *_ = queue.enqueue_many(["bad", *[None] * 20])
    faults.fails["settle"] = lambda args: settled.extend(settlement.claim.id for settlement in args[0])
    worker = worker_for(store, "fail", [])
    running(worker)
    until(lambda: counts(worker) == {"acked": 20, "failed": 1})
    assert settled == [bad]


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_an_outcome_that_cannot_be_recorded_keeps_no_other_one(store: rota.Store, running: Any) -> None:
    """The worker no longer renews the claim of that job, so that it runs again."""
    faults, seen, queue = Faults(store), list[Any](), store.queue("q", keep_done=60)
    bad, *others = queue.enqueue_many(["bad", *range(20)])
    faults.fails["settle"] = failing_for(bad)
    worker = worker_for(store, "result", seen, visibility=4)
    running(worker)
    until(lambda: counts(worker) == {"acked": 20})
    later = queue.enqueue("later")
    until(lambda: record(queue, later).state == "done")
    until(lambda: ("bad", 2) in seen)
    faults.fails.clear()
    until(lambda: counts(worker) == {"acked": 22, "lost": 1})
    assert [record(queue, id).attempts for id in (bad, *others, later)] == [2, *[1] * 21]


def test_an_outage_that_is_longer_than_the_claims(
    store: rota.Store, running: Any, caplog: pytest.LogCaptureFixture
) -> None:
    faults, seen, queue = Faults(store), list[Any](), store.queue("q", max_attempts=50)
    ids = queue.enqueue_many(range(30))
    end = time.monotonic() + 2 * VISIBILITY
    for operation in ("settle", "heartbeat"):
        faults.fails[operation] = lambda args: DOWN if time.monotonic() < end else None
    worker = worker_for(store, "result", seen, VISIBILITY)
    running(worker)
    until(lambda: is_empty(queue))
    assert queue.stats().dead == 0
    assert {payload for payload, _ in seen} == set(range(30))
    until(lambda: worker.health().store_failing_since is None)
    logged = {id for log in caplog.records for id in getattr(log, "job_ids", [])}
    assert set() < logged <= {ids[payload] for payload, attempts in seen if attempts > 1}


def test_an_ack_whose_answer_was_lost_counts(store: rota.Store, running: Any) -> None:
    """The second try finds no claim, because the first one has succeeded."""
    engine = store.queue("q")._engine
    faults, seen, queue = Faults(store), list[Any](), store.queue("q")

    def commit_without_answer(args: tuple[Any, ...]) -> BaseException:
        faults.fails.clear()
        assert engine.settle(*args) == [True]
        return rota.OutcomeUnknown("the connection broke during the commit")

    faults.fails["settle"] = commit_without_answer
    queue.enqueue(1)
    worker = worker_for(store, "result", seen)
    running(worker)
    until(lambda: counts(worker) == {"acked": 1})
    assert seen == [(1, 1)]


# -- A slow store ------------------------------------------------------------------------------------------------------


@ANY_ENGINE
def test_outcomes_do_not_pile_up(store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each call lasts until more outcomes wait than the worker accepts. Then it claims none, and no job runs twice."""
    jobs, most = 1_000, 200
    monkeypatch.setattr(plan, "MOST_AHEAD", 50)
    monkeypatch.setattr(plan, "_MOST_UNRECORDED", most)
    monkeypatch.setattr(plan, "_LONGEST_RECORDING", PATIENCE)
    faults, seen, unrecorded = Faults(store), list[Any](), list[int]()
    queue = store.queue("q", max_attempts=1, keep_done=60)
    worker = worker_for(store, "result", seen)

    def slow(args: tuple[Any, ...]) -> None:
        until(lambda: worker.health().unrecorded > most or len(seen) == jobs)
        # A worker that does not wait would claim further jobs now.
        time.sleep(0.05)
        unrecorded.append(worker.health().unrecorded)

    faults.fails["settle"] = slow
    ids = queue.enqueue_many(range(jobs))
    running(worker)
    # On a busy machine, the worker may also release jobs that it has claimed ahead.
    until(lambda: counts(worker).get("acked") == jobs)
    assert max(unrecorded) <= most + CONCURRENCY + plan.MOST_AHEAD
    # Two calls together record more than the worker accepts.
    assert faults.calls["settle"] <= 2 * (jobs // most + 1)
    assert sorted(seen) == [(number, 1) for number in range(jobs)]
    assert {record(queue, id).state for id in (ids[0], ids[-1])} == {"done"}


@pytest.mark.usefixtures("frequent_renewals")
@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_a_long_outage_does_not_fill_the_log(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(plan, "_LONGEST_RETRY", 0.01)
    faults, worker, queue = Faults(store), Worker(store), store.queue("q")
    faults.fail_times("heartbeat", 9, DOWN)

    @worker.handles("q", visibility=60)
    def handle(payload: Any) -> None:
        until(lambda: faults.calls["heartbeat"] > 9)

    queue.enqueue("job")
    running(worker)
    until(lambda: counts(worker) == {"acked": 1})
    assert [log.tries for log in caplog.records if getattr(log, "event", "") == "renewal_failed"] == [1, 2, 4, 8]


@pytest.mark.usefixtures("frequent_renewals")
def test_claims_are_renewed_until_the_outcomes_are_recorded(store: rota.Store, running: Any) -> None:
    """Both of the outcomes that are on their way, and of those that wait for the end of that call."""
    faults, renewed, queue = Faults(store), set[int](), store.queue("q")
    ids = queue.enqueue_many(range(50))
    faults.fails["heartbeat"] = lambda args: renewed.update(claim.id for claim in args[0])
    faults.fails["settle"] = lambda args: until(lambda: renewed == set(ids)) and None
    worker = worker_for(store, "result", [])
    running(worker)
    until(lambda: counts(worker).get("acked") == 50)
    assert renewed == set(ids)


@ANY_ENGINE
def test_a_stopped_worker_records_all_outcomes_first(store: rota.Store, running: Any) -> None:
    faults, seen, queue = Faults(store), list[Any](), store.queue("q", keep_done=60)
    ids = queue.enqueue_many(range(500))
    worker = worker_for(store, "result", seen)
    faults.fails["settle"] = lambda args: until(lambda: worker.health().state == "stopping") and None
    run = running(worker)
    until(lambda: worker.health().unrecorded > CONCURRENCY)
    run.stop()
    ended = len(seen)
    assert counts(worker) == {}
    jobs = [record(queue, id) for id in ids]
    assert [job.state for job in jobs].count("done") == ended
    assert {(job.state, job.attempts) for job in jobs} <= {("done", 1), ("pending", 0)}


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_a_job_that_ends_while_the_worker_stops_is_recorded(store: rota.Store, running: Any, style: str) -> None:
    """The log handler holds up the handler between its end and its settlement."""
    reached, go_on = threading.Event(), threading.Event()

    class Slow(logging.Handler):
        def emit(self, log: logging.LogRecord) -> None:
            if log.getMessage().startswith("handler_failed"):
                reached.set()
                go_on.wait(PATIENCE)

    def retry(payload: Any) -> None:
        raise rota.Retry(600)

    worker, queue, slow = Worker(store), store.queue("q"), Slow(logging.WARNING)
    worker.handles("q")(as_style(style, retry))
    id = queue.enqueue("work")
    logging.getLogger("rota.worker").addHandler(slow)
    try:
        run = running(worker)
        assert reached.wait(PATIENCE)
        worker.stop()
        until(lambda: worker.health().state == "stopping")
        # The worker could take itself for idle now.
        time.sleep(0.5)
        go_on.set()
        run.join()
    finally:
        go_on.set()
        logging.getLogger("rota.worker").removeHandler(slow)
    assert (record(queue, id).state, record(queue, id).attempts) == ("pending", 1)


@pytest.mark.parametrize("engine", ["memory"], indirect=True)
def test_a_store_that_hangs(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """As PostgreSQL does if commits wait for a standby that is gone. The worker says so, and can be stopped."""
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(runtime, "_HANGING", 0.2)
    monkeypatch.setattr(runtime, "_PATIENCE", 0.2)
    go_on, faults, queue = threading.Event(), Faults(store), store.queue("q")

    def hang(args: tuple[Any, ...]) -> None:
        go_on.wait(FOREVER)

    worker = Worker(store)
    worker.handles("q", visibility=VISIBILITY)(lambda payload: None)
    run = running(worker)
    until(lambda: faults.calls["claim"])
    assert worker.health().store_failing_since is None
    try:
        faults.fails["claim"] = hang
        until(lambda: worker.health().store_failing_since is not None)
        go_on.set()
        until(lambda: "store_back" in caplog.text)
        assert worker.health().store_failing_since is None

        go_on.clear()
        del faults.fails["claim"]
        faults.fails["ack_many"] = hang
        queue.enqueue("work")
        until(lambda: worker.health().store_failing_since is not None)
        worker.stop()
        run.join()
    finally:
        go_on.set()
