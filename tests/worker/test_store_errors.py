"""An error of the store inside a task is not the task's failure. Contract: K7."""

from __future__ import annotations

from contextlib import closing
from typing import Any
from urllib.parse import urlsplit

import pytest

import rota
from rota.testing import ManualClock
from support.postgres import Server as PostgresServer
from support.valkey import Server
from support.wait import until
from support.workers import MEMORY, is_empty, logged


@MEMORY
@pytest.mark.parametrize(
    ("error", "is_deferred"),
    [
        (rota.EngineUnavailable("down"), True),
        (rota.EngineBusy("locked"), True),
        (rota.EngineFull("full"), True),
        (rota.OutcomeUnknown("cut off"), True),
        (rota.TransactionAborted("deadlock", transient=True), True),
        (ExceptionGroup("", [rota.EngineFull(), rota.EngineBusy()]), True),
        (ExceptionGroup("", [rota.EngineFull(), KeyError()]), False),
        (rota.EngineUnavailable("no driver", permanent=True), False),
        (rota.TransactionAborted("constraint"), False),
        (rota.TransactionError("misuse"), False),
    ],
    ids=repr,
)
@pytest.mark.parametrize("in_step", [False, True])
def test_store_error_keeps_the_attempt(
    manual_store: rota.Store, clock: ManualClock, caplog: Any, error: Exception, is_deferred: bool, in_step: bool
) -> None:
    app, errors, hooks = rota.App(manual_store), [error] * 4, list[object]()
    app.on_retry(lambda job, error: hooks.append(error))

    def call_store() -> None:
        if errors:
            raise errors.pop()

    @app.task(max_attempts=1, retry_on=ConnectionError, keep_done=60)
    def work() -> None:
        rota.current_job().step("call", call_store) if in_step else call_store()

    result = work.enqueue()
    while app.drain(raises=False):
        clock.advance(5)

    job = result.record()
    assert job is not None
    assert (job.state, job.attempts, hooks) == ("done" if is_deferred else "dead", 1, [])
    assert len(logged(caplog, "job_deferred")) == (4 if is_deferred else 0)


@pytest.mark.parametrize("cause", ["lost connection", "failed statement"])
def test_aborted_transaction_counts_only_if_the_task_caused_it(
    postgres_url: str, postgres_server: PostgresServer, cause: str
) -> None:
    with closing(rota.App(postgres_url)) as app:

        @app.task(max_attempts=1)
        def work() -> None:
            with app.store.transaction() as tx:
                if cause == "lost connection":
                    postgres_server.terminate_sessions(urlsplit(postgres_url).path.lstrip("/"))
                else:
                    with pytest.raises(Exception, match="division"):
                        tx.connection.execute("SELECT 1 / 0")
                rota.current_job().ack(tx=tx)

        result = work.enqueue()
        with pytest.raises(rota.TransactionAborted):
            app.step()
        job = result.record()
        assert job is not None
        assert (job.state, job.attempts) == (("pending", 0) if cause == "lost connection" else ("dead", 1))


@pytest.mark.parametrize("kind", ["gather", "ack"])
def test_backlog_drains_on_a_full_server(kind: str) -> None:
    with closing(Server()) as server, closing(rota.App(server.url())) as app:

        @app.task
        def child() -> None: ...

        @app.task(keep_done=60)
        def work() -> None:
            if kind == "gather":
                rota.current_job().gather("parts", [child.item()])
                return
            with app.store.transaction() as tx:
                child.using(tx=tx).enqueue()
                rota.current_job().ack(tx=tx)

        results = app.enqueue_many([work.item()] * 5)
        server.execute("CONFIG", "SET", "maxmemory", 1)
        with pytest.raises(rota.EngineFull):
            work.enqueue()
        with pytest.raises(rota.EngineFull), app.store.transaction() as tx:
            work.using(tx=tx).enqueue()

        app.drain()

        assert [result.get(wait=0) for result in results] == [None] * 5
        assert is_empty(app.store.queue())


def test_jobs_run_while_the_replica_is_down(running: Any) -> None:
    with closing(Server()) as primary, closing(rota.App(primary.url(), replicas=1)) as app:
        succeeded: list[int] = []
        app.on_success(lambda job, result: succeeded.append(job.id))

        @app.task(max_attempts=1)
        def work(number: int) -> None:
            rota.current_job().step("first", int)
            if number % 2:
                with app.store.transaction() as tx:
                    rota.current_job().ack(tx=tx)

        with closing(primary.start_replica()):
            ids = [result.id for result in app.enqueue_many(map(work.item, range(30)))]
        worker = running(app)
        until(lambda: sorted(succeeded) == ids)
        with closing(primary.start_replica()):
            worker.stop()
