"""Store errors while a job runs. Contract: K7."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import rota
from rota.tasks.workflows._sync import storage
from support.valkey import Server
from support.wait import until
from support.workers import MEMORY, is_empty, logged, record

ERRORS = [
    rota.EngineUnavailable("down"),
    rota.EngineBusy("locked"),
    rota.EngineFull("full"),
    rota.OutcomeUnknown("cut off"),
    rota.TransactionAborted("deadlock", transient=True),
]


@MEMORY
@pytest.mark.parametrize("error", ERRORS, ids=repr)
@pytest.mark.parametrize("in_step", [False, True])
def test_store_error_in_the_tasks_own_code_costs_an_attempt(store: rota.Store, error: Exception, in_step: bool) -> None:
    app = rota.App(store)

    def call_store() -> None:
        raise error

    @app.task(backoff=0)
    def work() -> None:
        rota.current_job().step("call", call_store) if in_step else call_store()

    work.enqueue()
    assert app.drain(raises=False) == 3
    (job,) = store.queue().dead_letters()
    assert [type(error).__name__ in failure.error for failure in job.failures] == [True] * 3


@MEMORY
@pytest.mark.parametrize("error", ERRORS, ids=repr)
@pytest.mark.parametrize("write", ["save_checkpoints", "spend"])
def test_outage_during_rotas_own_write_keeps_the_attempt(
    manual_store: rota.Store, monkeypatch: pytest.MonkeyPatch, caplog: Any, error: Exception, write: str
) -> None:
    app, queue, is_outage = rota.App(manual_store), manual_store.queue(), not isinstance(error, rota.EngineBusy)
    monkeypatch.setattr(storage, "RETRY_SECONDS", 0)
    monkeypatch.setattr(type(queue.context.engine), write, Mock(side_effect=error))

    @app.task(max_attempts=1)
    def work() -> None:
        job = rota.current_job()
        job.spend("tokens", 1) if write == "spend" else job.step("count", int)

    job_id = work.enqueue().id
    assert app.drain(raises=False) == 1
    job = record(queue, job_id)
    assert (job.state, job.attempts) == (("pending", 0) if is_outage else ("dead", 1))
    assert len(logged(caplog, "job_deferred")) == is_outage


def test_task_that_waits_for_its_own_sqlite_lock_is_dead_lettered(sqlite_file: Path) -> None:
    with closing(rota.App(f"sqlite:///{sqlite_file}?busy_timeout=0.05")) as app:

        @app.task(backoff=0)
        def checkout() -> None:
            with closing(sqlite3.connect(sqlite_file)) as connection:
                connection.execute("BEGIN IMMEDIATE")
                checkout.enqueue()

        result = checkout.enqueue()
        assert app.drain(raises=False) == 3
        with pytest.raises(rota.JobDead, match="EngineBusy"):
            result.get(wait=0)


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


def test_purging_done_jobs_frees_a_full_server() -> None:
    with closing(Server()) as server, closing(rota.App(server.url())) as app:

        @app.task
        def send(body: str) -> bool:
            return True

        app.enqueue_many([send.item("x" * 500_000)] * 20)
        server.execute("CONFIG", "SET", "maxmemory", "8mb")
        app.drain()
        with pytest.raises(rota.EngineFull, match=r"purge .* the done jobs that keep_done retains"):
            send.enqueue("refused")

        app.store.queue().purge("done")

        until(lambda: int(server.execute("MEMORY", "STATS")[3]) < 6_000_000)  # Freeing may be deferred.
        assert send.enqueue("accepted").new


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
