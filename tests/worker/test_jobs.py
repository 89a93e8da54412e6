"""When a handler settles its own job, the worker neither settles it again nor reports a lost lease."""

from __future__ import annotations

import asyncio
import logging
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

import rota
from support.wait import until
from support.workers import MEMORY, HandlerApp, counts, record

CALLS: dict[str, Callable[[Any, Any], Any]] = {
    "queue.ack_batch": lambda queue, job: queue.ack_batch([job], job.worker_id),
    "job.ack": lambda queue, job: job.ack("result"),
    "job.retry": lambda queue, job: job.retry("again", 600),
    "job.fail": lambda queue, job: job.fail("no"),
    "job.release": lambda queue, job: job.release(delay=600),
}
STATES = {"ack": "done", "ack_batch": "done", "retry": "pending", "fail": "dead", "release": "pending"}


@pytest.mark.usefixtures("frequent_renewals")
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_handler_can_settle_its_job_with_any_call(
    store: rota.Store, running: Any, style: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The handlers keep running afterwards, and the heartbeat must not interrupt them."""
    worker, lost = HandlerApp(store), dict[str, bool]()

    @worker.handles("q", name="sync", visibility=60, concurrency=len(CALLS))
    def handle(job: rota.Job) -> str:
        assert CALLS[job.payload](store.queue("q"), job)
        lost[job.payload] = job.lost.wait(1)
        return "not kept"

    @worker.handles("q", name="async")
    async def handle_async(job: rota.AsyncJob) -> str:
        assert await CALLS[job.payload](store.as_async().queue("q"), job)
        await asyncio.sleep(1)
        lost[job.payload] = job.lost.is_set()
        return "not kept"

    queue = store.queue("q", keep_done=600)
    ids = queue.enqueue_many([rota.JobSpec(call, name=style) for call in CALLS])
    run = running(worker)
    until(lambda: len(lost) == len(CALLS) and not busy(worker))
    assert counts(worker) == {"acked": 2, "retried": 1, "failed": 1, "released": 1}
    run.stop()
    assert lost == dict.fromkeys(CALLS, False)
    assert {log.event for log in caplog.records if log.name == "rota.worker"} == {"job_failed", "job_dead"}
    jobs = {call: record(queue, job_id) for call, job_id in zip(CALLS, ids, strict=True)}
    assert {call: job.state for call, job in jobs.items()} == {call: STATES[call.partition(".")[2]] for call in CALLS}
    assert jobs["job.ack"].result == "result"


@MEMORY
def test_error_after_settlement_is_logged(store: rota.Store, caplog: pytest.LogCaptureFixture) -> None:
    worker = HandlerApp(store)

    @worker.handles("q")
    def handle(job: rota.Job) -> None:
        assert job.ack()
        raise LookupError("no money")

    store.queue("q").enqueue("pay")
    worker.run(burst=True)
    (event,) = [log for log in caplog.records if log.name == "rota.worker" and log.levelno >= logging.WARNING]
    assert (event.event, event.error) == ("error_after_settlement", "LookupError")
    assert event.exc_info


@MEMORY
def test_refused_ack_is_not_counted_as_done(store: rota.Store, running: Any) -> None:
    """Contract: Q6, W2."""
    worker, queue = HandlerApp(store), store.queue("q")

    @worker.handles("q")
    def handle(job: rota.Job) -> None:
        assert queue.cancel(job.id)
        assert not job.ack()

    queue.enqueue("x")
    running(worker)

    assert until(lambda: counts(worker)) == {"lost": 1}


@MEMORY
def test_worker_settles_a_job_whose_own_ack_raised(store: rota.Store, running: Any) -> None:
    """The transaction commits, but without the ack. Contract: X3."""
    worker, queue = HandlerApp(store), store.queue("q")

    @worker.handles("q")
    def handle(job: rota.Job) -> None:
        with store.transaction() as tx, pytest.raises(rota.LeaseLost):
            queue.ack_batch([job, lost], tx=tx)

    cancelled, job_id = queue.enqueue_many(["cancelled", "x"])
    lost = queue.claim_one()
    assert queue.cancel(cancelled)
    running(worker)

    assert until(lambda: counts(worker)) == {"acked": 1}
    assert queue.get_job(job_id) is None


@pytest.mark.usefixtures("frequent_renewals")
@MEMORY
def test_heartbeat_during_an_ack_does_not_report_a_lost_lease(
    store: rota.Store, running: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine: Any = type(store.queue("q").context.engine)
    ack, heartbeat, missed = engine.settle, engine.heartbeat, list[bool]()

    def slow_ack(*args: Any, **options: Any) -> Any:
        valid = ack(*args, **options)
        # The second renewal begins after the worker has dealt with the first one.
        until(lambda: len(missed) > 1)
        return valid

    def watched_heartbeat(*args: Any) -> Any:
        deadlines = heartbeat(*args)
        missed.extend(True for deadline in deadlines if deadline is None)
        return deadlines

    monkeypatch.setattr(engine, "settle", slow_ack)
    monkeypatch.setattr(engine, "heartbeat", watched_heartbeat)
    worker, lost = HandlerApp(store), list[bool]()

    @worker.handles("q", visibility=60)
    def handle(job: rota.Job) -> None:
        assert job.ack()
        lost.append(job.lost.is_set())

    store.queue("q").enqueue(1)
    run = running(worker)
    until(lambda: lost and not busy(worker))
    assert (lost, counts(worker)) == ([False], {"acked": 1})
    run.stop()


@contextmanager
def own_transaction(url: str, sqlite_file: Path) -> Iterator[Any]:
    """A transaction on a connection that Rota did not open."""
    if url.startswith("sqlite"):
        with closing(sqlite3.connect(sqlite_file, isolation_level=None, timeout=30)) as connection:
            connection.execute("BEGIN IMMEDIATE")
            try:
                yield connection
            except BaseException:
                connection.rollback()
                raise
            connection.commit()
        return
    import psycopg

    with psycopg.connect(url) as connection:
        yield connection


class RollBack(Exception):
    """Raised to roll back a transaction, and caught outside of its block."""


# What the handler does after its ack -> (whether the effect is stored, job state, worker totals).
ENDS: dict[str, tuple[bool, str, dict[str, int]]] = {
    "commits": (True, "done", {"acked": 1}),
    "rolls back and returns": (False, "done", {"acked": 1}),
    "raises in the transaction": (False, "pending", {"retried": 1}),
    "raises after the commit": (True, "done", {"acked": 1}),
}


def after_the_ack(end: str) -> None:
    if end == "rolls back and returns":
        raise RollBack
    if end == "raises in the transaction":
        raise ValueError("on purpose")


def after_the_block(end: str) -> None:
    if end == "raises after the commit":
        raise ValueError("on purpose")


@pytest.mark.parametrize("mode", ["step", "run"])
@pytest.mark.parametrize("end", ENDS)
class TestTransactions:
    """Effect and ack are committed together, or neither of them."""

    def check(self, worker: HandlerApp, store: rota.Store, running: Any, end: str, mode: str) -> None:
        has_effect, state, expected = ENDS[end]
        queue, effects = store.queue("q", keep_done=600, backoff=600), store.queue("effects")
        job_id = queue.enqueue("work")
        if mode == "step":
            assert worker.drain_one()
            assert counts(worker) == expected
            worker.close()
        else:
            run = running(worker)
            until(lambda: (job := record(queue, job_id)).state == state and job.attempts and not busy(worker))
            assert until(lambda: counts(worker)) == expected
            run.stop()
        assert record(queue, job_id).state == state
        assert [job.payload for job in effects.jobs()] == ["work"] * has_effect

    def test_store_transaction(self, store: rota.Store, running: Any, style: str, end: str, mode: str) -> None:
        worker = HandlerApp(store)

        def handle(job: rota.Job) -> None:
            try:
                with store.transaction() as tx:
                    tx.enqueue("effects", job.payload)
                    assert job.ack(tx=tx)
                    after_the_ack(end)
            except RollBack:
                pass
            after_the_block(end)

        async def handle_async(job: rota.AsyncJob) -> None:
            try:
                async with store.as_async().transaction() as tx:
                    await tx.enqueue("effects", job.payload)
                    assert await job.ack(tx=tx)
                    after_the_ack(end)
            except RollBack:
                pass
            after_the_block(end)

        worker.handles("q")(handle if style == "sync" else handle_async)
        self.check(worker, store, running, end, mode)

    @pytest.mark.parametrize("engine", ["sqlite", "postgresql"], indirect=True)
    def test_external_transaction(
        self, store: rota.Store, url: str, sqlite_file: Path, running: Any, end: str, mode: str
    ) -> None:
        worker = HandlerApp(store)

        @worker.handles("q")
        def handle(job: rota.Job) -> None:
            try:
                with own_transaction(url, sqlite_file) as connection:
                    store.queue("effects").enqueue(job.payload, tx=connection)
                    assert job.ack(tx=connection)
                    after_the_ack(end)
            except RollBack:
                pass
            after_the_block(end)

        self.check(worker, store, running, end, mode)


def busy(worker: HandlerApp) -> bool:
    health = worker.health()
    return bool(health.unrecorded) or any(queue.running or queue.waiting for queue in health.queues)


def test_lease_lost_in_a_transaction_rolls_back_and_reruns(manual_store: rota.Store, clock: Any) -> None:
    worker, attempts = HandlerApp(manual_store), list[int]()

    @worker.handles("q")
    def handle(job: rota.Job) -> None:
        attempts.append(job.attempts)
        if job.attempts == 1:
            clock.advance(1000)
        with manual_store.transaction() as tx:
            tx.enqueue("effects", job.attempts)
            job.ack(tx=tx)

    queue = manual_store.queue("q")
    queue.enqueue("work")
    assert worker.drain_one()
    assert counts(worker) == {"lost": 1}
    assert manual_store.queue("effects").jobs() == []
    assert worker.drain(advance=clock) == 1
    assert attempts == [1, 2]
    assert [job.payload for job in manual_store.queue("effects").jobs()] == [2]
